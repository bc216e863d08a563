/**
 * Finds the images in files, as tools save them:
 *
 * - an OCI layout: `index.json`, and all else in `blobs/ALGORITHM/HEX`;
 * - `docker save`: `manifest.json` lists paths. Since Docker 25 the same files are an OCI layout as well;
 * - `dir:` of skopeo, podman and buildah: `manifest.json` is a manifest or an index, and all else lies beside it.
 */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { parseWith } from '../../wire/codec/cbor.ts'
import { readDocument, type OciBlob } from '../../files/oci/content.ts'
import {
  imageFromConfigAndLayers,
  findImagesInManifest,
  nullableListSchema,
  type ContainerImage,
  type ContentSource,
  type Descriptor,
} from '../../files/oci/manifests.ts'

/** Returns a lazy stream of the file at `path`, or undefined if the file does not exist. */
export type ImageFileOpener = (path: string) => AsyncIterable<Uint8Array> | undefined

const DockerManifest = nullableListSchema(
  z.object({
    Config: z.string(),
    RepoTags: nullableListSchema(z.string()),
    Layers: nullableListSchema(z.string()),
  }),
)

/** Matches paths that contain their file's digest. Other layer names cannot be used for verification. */
const BLOB_PATH = /^blobs\/(sha256|sha512)\/([0-9a-f]+)$/
const CONFIG_PATH = /^(?:sha256:)?([0-9a-f]{64})(?:\.json)?$/

/** Lists the saved images, possibly with duplicates. Throws MESH0207, MESH0210 or MESH0211. */
export async function savedImages(
  open: ImageFileOpener,
  system: string | undefined,
): Promise<ContainerImage[]> {
  const source = sourceIn(open)
  const images: ContainerImage[] = []
  if (open('manifest.json') !== undefined) {
    const top = fileAt(open, 'manifest.json', 'the file')
    const { value } = await readDocument(top)
    if (!Array.isArray(value)) return findImagesInManifest(source, top, system)
    // Images from manifest.json come first, so their layer lists take precedence, as in `docker load`.
    for (const { Config, RepoTags, Layers } of parseWith(DockerManifest, value, top.what)) {
      const [, hex] = CONFIG_PATH.exec(Config) ?? []
      const config = fileAt(open, Config, 'the config')
      const imageBlobs = {
        config: hex === undefined ? config : { ...config, digest: `sha256:${hex}` },
        layers: Layers.map((path) => fileAt(open, path, 'the layer')),
      }
      images.push(await imageFromConfigAndLayers(imageBlobs, { names: RepoTags, digests: [] }))
    }
    if (open('index.json') === undefined) return images
  }
  return [
    ...images,
    ...(await findImagesInManifest(source, fileAt(open, 'index.json', 'the file'), system)),
  ]
}

function fileAt(open: ImageFileOpener, path: string, kind: string): OciBlob {
  const [, algorithm, hex] = BLOB_PATH.exec(path) ?? []
  const what = `${kind} ${JSON.stringify(path)}`
  return {
    what,
    digest: hex === undefined ? undefined : `${algorithm}:${hex}`,
    open: () => open(path) ?? missing(what),
  }
}

function sourceIn(open: ImageFileOpener): ContentSource {
  const find = ({ digest }: Descriptor): AsyncIterable<Uint8Array> | undefined => {
    const [algorithm, hex = ''] = digest.split(':')
    return open(`blobs/${algorithm}/${hex}`) ?? open(hex) ?? open(`${hex}.manifest.json`)
  }
  return {
    has: (descriptor) => find(descriptor) !== undefined,
    open: (descriptor, kind) => find(descriptor) ?? missing(`the ${kind} ${descriptor.digest}`),
  }
}

function missing(what: string): never {
  throw new MeshError('MESH0207', `${what} is missing from the image`, {
    hints: ['save or copy the image again, with the platform that you want'],
  })
}
