/**
 * Images in layers: as `docker save` writes them (manifest.json), and as the layout of the Open Container Initiative
 * (index.json, https://github.com/opencontainers/image-spec).
 */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { collectBytes } from '../../files/collect-bytes.ts'
import { parseWith } from '../../wire/cbor.ts'
import { Hasher } from '../../wire/digest.ts'

/** The bytes at a path of the image; undefined where it has none. */
export type OpenPart = (path: string) => AsyncIterable<Uint8Array> | undefined

const JSON_BYTES_MAX = 4 * 1024 * 1024
const PACKED_LAYERS_MAX = 1_000
/** An index may name another one. */
const INDEXES_MAX = 4

const Saved = z
  .array(z.object({ Layers: z.array(z.string()).max(PACKED_LAYERS_MAX) }))
  .max(PACKED_LAYERS_MAX)
const Described = z.object({
  digest: z.string().regex(/^sha256:[0-9a-f]{64}$/),
  platform: z.object({ os: z.string(), architecture: z.string() }).optional(),
})
const Index = z.object({ manifests: z.array(Described).max(PACKED_LAYERS_MAX) })
const Manifest = z.object({ layers: z.array(Described).max(PACKED_LAYERS_MAX) })

/** The layers of the one image that is there, the lowest first. Throws MESH0207 where there is none, or another number. */
export async function layersOf(open: OpenPart): Promise<(() => AsyncIterable<Uint8Array>)[]> {
  return (await pathsOf(open)).map((path) => () => checkedPartAt(open, path))
}

/** A layer that was cut off or changed may still be a good archive. Its reader stops before the end, so it is read twice. */
async function* checkedPartAt(open: OpenPart, path: string): AsyncIterable<Uint8Array> {
  const [, named] = /^blobs\/sha256\/([0-9a-f]{64})$/.exec(path) ?? []
  if (named !== undefined) {
    const hasher = new Hasher()
    for await (const bytes of partAt(open, path)) hasher.update(bytes)
    const found = hasher.digest()
    if (found !== named)
      throw new MeshError('MESH0207', `the layer ${path} is damaged: its sha256 is ${found}`)
  }
  yield* partAt(open, path)
}

async function pathsOf(open: OpenPart): Promise<readonly string[]> {
  if (open('manifest.json') !== undefined) {
    const images = parseWith(Saved, await jsonAt(open, 'manifest.json'), 'manifest.json')
    return onlyOf(images, () => '').Layers
  }
  let path = 'index.json'
  for (let depth = 0; depth < INDEXES_MAX; depth++) {
    const value = await jsonAt(open, path)
    const manifest = Manifest.safeParse(value)
    if (manifest.success) return manifest.data.layers.map(({ digest }) => blobAt(digest))
    const { manifests } = parseWith(Index, value, path)
    // Builders put notes on an image beside it, for a platform that there is not.
    const images = manifests.filter(({ platform }) => platform?.os !== 'unknown')
    path = blobAt(onlyOf(images, ({ platform }) => platform?.architecture ?? '').digest)
  }
  throw new MeshError('MESH0207', `the image has more than ${INDEXES_MAX} indexes, one in another`)
}

const blobAt = (digest: string): string => `blobs/${digest.replace(':', '/')}`

function partAt(open: OpenPart, path: string): AsyncIterable<Uint8Array> {
  const part = open(path)
  if (part === undefined)
    throw new MeshError(
      'MESH0207',
      `the image names ${JSON.stringify(path)}, which it does not have`,
    )
  return part
}

async function jsonAt(open: OpenPart, path: string): Promise<unknown> {
  const bytes = await collectBytes(partAt(open, path), JSON_BYTES_MAX)
  try {
    return JSON.parse(Buffer.from(bytes).toString())
  } catch (error) {
    throw new MeshError('MESH0207', `${path} of the image is no JSON`, { cause: error })
  }
}

function onlyOf<T>(images: readonly T[], nameOf: (image: T) => string): T {
  const [only, ...others] = images
  if (only !== undefined && others.length === 0) return only
  const names = images.map(nameOf).filter((name) => name !== '')
  const which = names.length === 0 ? '' : ` (${names.join(', ')})`
  throw new MeshError(
    'MESH0207',
    `there are ${images.length} images${which}, and one is expected`,
    {
      hints: ['docker save IMAGE | mesh image put NAME -', 'skopeo copy docker://IMAGE oci:DIR'],
    },
  )
}
