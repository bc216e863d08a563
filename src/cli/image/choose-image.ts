/** Chooses one of the images that an archive or an index has. */
import { MeshError } from '../../base/errors.ts'
import { parseReference } from '../../wire/images/image-reference.ts'
import { platformText, systemOf, type ContainerImage } from '../../files/oci/manifests.ts'

const LISTED_MAX = 20

export interface ImageSelector {
  /** The name under which the image will be stored. */
  readonly reference: string
  readonly system: string | undefined
  /** The system to prefer if the user requested none. */
  readonly defaultSystem: string
}

/**
 * Selects an image by name, then by system. Images with the same config count as one. Returns warnings if the choice
 * may be unintended. Throws MESH0207 unless exactly one image matches.
 */
export function chooseImage(
  found: readonly ContainerImage[],
  { reference, system, defaultSystem }: ImageSelector,
): { readonly image: ContainerImage; readonly warnings: readonly string[] } {
  const { text, tag, digest } = parseReference(reference)
  const isNamed = (name: string): boolean =>
    [text, `localhost/${text}`].includes(parseReference(name).text)
  const named = firstMatching(distinct(found), [
    ({ digests }) => digest !== undefined && digests.includes(digest),
    ({ names }) => names.some(isNamed),
    ({ names }) => digest === undefined && names.includes(tag),
  ])
  const wanted = system ?? defaultSystem
  const [image, ...others] = firstMatching(named, [
    ({ platform }) => systemOf(platform) === wanted,
    ({ platform }) => systemOf({ ...platform, variant: undefined }) === wanted,
  ])
  if (image === undefined) throw new MeshError('MESH0207', 'the manifests list no image')
  if (others.length > 0)
    throw new MeshError(
      'MESH0207',
      `there are ${others.length + 1} images, and neither the name ${reference} nor the system ${wanted} chooses one: ${listed([image, ...others])}`,
      {
        hints: [
          'choose by tag: mesh image put NAME:TAG PATH',
          'choose by platform: --system linux/arm64',
          'save one alone: docker save IMAGE | mesh image put NAME -',
        ],
      },
    )
  const warnings: string[] = []
  if (system === undefined && named.length > 1)
    warnings.push(
      `took ${listed([image])} of ${listed(named)}; --system chooses another platform than that of this machine`,
    )
  if (digest !== undefined && !image.digests.includes(digest))
    warnings.push(
      `the image has no manifest with the digest ${digest}, so nothing shows that it is the image that the name means; skopeo copy --all --preserve-digests keeps manifests`,
    )
  return { image, warnings }
}

/** Deduplicates images by config, merging their names and digests. */
function distinct(images: readonly ContainerImage[]): ContainerImage[] {
  const byId = new Map<string, ContainerImage>()
  for (const image of images) {
    const first = byId.get(image.id) ?? image
    byId.set(image.id, {
      ...first,
      names: [...new Set([...first.names, ...image.names])],
      digests: [...first.digests, ...image.digests],
    })
  }
  return [...byId.values()]
}

/** Filters by the first test that matches any image. Returns all images if no test matches. */
function firstMatching(
  images: readonly ContainerImage[],
  tests: readonly ((image: ContainerImage) => boolean)[],
): readonly ContainerImage[] {
  return tests.map((test) => images.filter(test)).find((some) => some.length > 0) ?? images
}

function listed(images: readonly ContainerImage[]): string {
  const texts = images
    .slice(0, LISTED_MAX)
    .map(({ names, platform }) =>
      JSON.stringify([...names.slice(0, 1), platformText(platform)].join(' ')),
    )
  return [...texts, ...(images.length > LISTED_MAX ? ['…'] : [])].join(', ')
}
