/** Resolves a tag or digest to the image for one system, without downloading layers. */
import { MeshError } from '../../base/errors.ts'
import { truncateText } from '../../base/truncate-text.ts'
import { formatSize, formatTruncatedList } from '../../base/units.ts'
import {
  findImagesInManifest,
  platformText,
  systemOf,
  type ContainerImage,
  type ContentSource,
} from '../../files/oci/manifests.ts'
import { IMAGE_BYTES_MAX } from '../../wire/images/images.ts'
import type { Repository } from './repository.ts'

/** Maximum number of manifests and configs per pull; all are held in memory. */
const DOCUMENTS_MAX = 16
const PLATFORMS_SHOWN_MAX = 20
const PLATFORM_CHARS_MAX = 64

export interface ResolvedImage extends ContainerImage {
  /** Digest of the index or manifest that the reference resolves to. */
  readonly digest: string
  /** Total download size of the layers. */
  readonly packedBytes: number
}

/** Throws MESH0608 if there is no image for the system, and the errors of `Repository` and `findImagesInManifest`. */
export async function resolveImage(
  repository: Pick<Repository, 'manifest' | 'blob'>,
  wanted: { readonly tag: string; readonly digest: string | undefined; readonly system: string },
): Promise<ResolvedImage> {
  const { system } = wanted
  const version = wanted.digest ?? wanted.tag
  const otherPlatforms = new Set<string>()
  let documentCount = 1
  const source: ContentSource = {
    // Called only for manifests of other platforms, which should not be downloaded.
    has({ platform }) {
      if (platform) otherPlatforms.add(platformText(platform))
      return false
    },
    async *open({ digest }, kind) {
      if (kind !== 'layer' && ++documentCount > DOCUMENTS_MAX)
        throw new MeshError(
          'MESH0211',
          `the image has more than ${DOCUMENTS_MAX} manifests and configs for ${system}`,
        )
      yield* kind === 'manifest' ? await repository.manifest(digest) : repository.blob(digest)
    },
  }
  const top = await repository.manifest(version)
  const content = {
    what: `the manifest ${version}`,
    // Do not check a tag against the registry's digest, which may be wrong. The manifest's blobs are still verified.
    digest: wanted.digest,
    open: () => top,
  }
  const found = await findImagesInManifest(source, content, system)
  const image =
    found.find(({ platform }) => systemOf(platform) === system) ??
    found.find(({ platform }) => ['linux', ''].includes(platform.os))
  if (image === undefined) {
    const others = [...otherPlatforms, ...found.map(({ platform }) => platformText(platform))]
    throw others.length === 0
      ? new MeshError('MESH0608', 'it is not a container image')
      : new MeshError(
          'MESH0608',
          `it has no image for ${system}, only for ${formatTruncatedList(
            others.map((one) => JSON.stringify(truncateText(one, PLATFORM_CHARS_MAX))),
            PLATFORMS_SHOWN_MAX,
          )}`,
          {
            hints: [
              'choose a platform of Linux with --system, "system" in a derivation, or the platform property ISA',
            ],
          },
        )
  }
  const packedBytes = image.layers.reduce(
    (sum, { what, size }) => sum + (size ?? sizeless(what)),
    0,
  )
  if (packedBytes > IMAGE_BYTES_MAX)
    throw new MeshError(
      'MESH0211',
      `its layers have ${formatSize(packedBytes)}, the limit is ${formatSize(IMAGE_BYTES_MAX)}`,
    )
  return { ...image, digest: image.digests[0] ?? image.id, packedBytes }
}

function sizeless(what: string): never {
  throw new MeshError('MESH0207', `the manifest gives no size for ${what}`)
}
