/**
 * Reads indexes, manifests and configs of OCI and Docker images, wherever their bytes come from.
 * Source: https://github.com/opencontainers/image-spec
 */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { parseWith } from '../../wire/codec/cbor.ts'
import { normalizeSystemName } from '../../wire/core/systems.ts'
import { OciDigest, readDocument, type OciBlob } from './content.ts'

/** Maximum number of layers per image, and of entries per index. */
const PARTS_MAX = 1_000
/** Maximum number of indexes and manifests read to find one image. */
const MANIFESTS_MAX = 1_000

/** Go writes `null` for an empty list. */
export const nullableListSchema = <T>(item: z.ZodType<T>): z.ZodType<T[]> =>
  z
    .array(item)
    .max(PARTS_MAX)
    .nullish()
    .transform((list) => list ?? [])

const Platform = z.object({
  os: z.string().default(''),
  architecture: z.string().default(''),
  variant: z.string().optional(),
})
export type Platform = z.infer<typeof Platform>

const Descriptor = z.object({
  mediaType: z.string().optional(),
  digest: OciDigest,
  size: z.int().min(0).optional(),
  platform: Platform.nullish(),
  annotations: z.record(z.string(), z.string()).nullish(),
})
export type Descriptor = z.infer<typeof Descriptor>

const Index = z.object({ manifests: nullableListSchema(Descriptor) })
const Manifest = z.object({ config: Descriptor, layers: nullableListSchema(Descriptor) })
const Config = Platform.extend({
  config: z.object({ Env: nullableListSchema(z.string()) }).nullish(),
  rootfs: z.object({ diff_ids: nullableListSchema(OciDigest) }),
})

const CONFIG_TYPE = /^application\/vnd\.(?:oci\.image\.config|docker\.container\.image)\.v1\+json$/
const NAME_ANNOTATIONS = ['io.containerd.image.name', 'org.opencontainers.image.ref.name']

/** A directory, archive or registry that supplies an image's bytes. The caller verifies them. */
export interface ContentSource {
  has(descriptor: Descriptor): boolean
  /** Streams content; the kind `manifest` includes indexes. Throws MESH0207 if it is missing. */
  open(descriptor: Descriptor, kind: ContentKind): AsyncIterable<Uint8Array>
}
type ContentKind = 'manifest' | 'config' | 'layer'

/** The names and digests through which an image was found. */
interface Origin {
  /** The image's names: full references or bare tags. */
  readonly names: readonly string[]
  /** Digests of the image's manifest and its parent indexes. */
  readonly digests: readonly string[]
  readonly platform?: Platform | undefined
}

export interface ContainerImage extends Origin {
  /** Digest of the image config, which covers its files and settings. */
  readonly id: string
  readonly platform: Platform
  /** Environment variables as `NAME=VALUE`. */
  readonly env: readonly string[]
  /** The unread layers, lowest first. */
  readonly layers: readonly OciBlob[]
  /** Digests of the uncompressed layers. */
  readonly diffIds: readonly string[]
}

/** Formats a platform, e.g. `linux/arm/v7`. */
export const platformText = ({ os, architecture, variant = '' }: Platform): string =>
  [os, architecture, variant].filter((field) => field !== '').join('/')

/** Maps an OCI platform to a system; undefined for non-Linux, or a CPU variant that not all such machines support. */
export const systemOf = (platform: Platform): string | undefined =>
  normalizeSystemName(platformText(platform).replace(/\/v1$/, ''))

/** Reads the config. Throws MESH0207, and MESH0210 for a config without the digests of its layers. */
export async function imageFromConfigAndLayers(
  imageBlobs: { readonly config: OciBlob; readonly layers: readonly OciBlob[] },
  origin: Origin,
): Promise<ContainerImage> {
  const { value, digest } = await readDocument(imageBlobs.config)
  const { config, rootfs, ...platform } = parseWith(Config, value, imageBlobs.config.what)
  return {
    ...origin,
    id: digest,
    platform: origin.platform ?? platform,
    env: config?.Env ?? [],
    layers: imageBlobs.layers,
    diffIds: rootfs.diff_ids,
  }
}

/**
 * Returns the images reachable from an index or manifest. If an index has `system`, its other platforms are skipped.
 * Throws MESH0207, MESH0210 and MESH0211.
 */
export function findImagesInManifest(
  source: ContentSource,
  top: OciBlob,
  system: string | undefined,
): Promise<ContainerImage[]> {
  let manifestCount = 0
  const contentOf = (descriptor: Descriptor, kind: ContentKind): OciBlob => ({
    what: `the ${kind} ${descriptor.digest}`,
    digest: descriptor.digest,
    size: descriptor.size,
    open: () => source.open(descriptor, kind),
  })
  const isWanted = ({ platform }: Pick<Descriptor, 'platform'>): boolean =>
    system !== undefined && systemOf(platform ?? { os: '', architecture: '' }) === system

  async function visit(content: OciBlob, above: Origin): Promise<ContainerImage[]> {
    if (++manifestCount > MANIFESTS_MAX)
      throw new MeshError('MESH0211', `the image has more than ${MANIFESTS_MAX} manifests`)
    const { value, digest } = await readDocument(content)
    const origin = { ...above, digests: [...above.digests, digest] }
    if (!isIndex(value)) {
      const { config, layers } = parseWith(Manifest, value, content.what)
      if (config.mediaType !== undefined && !CONFIG_TYPE.test(config.mediaType)) return []
      if (mayBeMissing(origin) && !source.has(config)) return []
      const imageBlobs = layers.map((layer) => contentOf(layer, 'layer'))
      return [
        await imageFromConfigAndLayers(
          { config: contentOf(config, 'config'), layers: imageBlobs },
          origin,
        ),
      ]
    }
    const entries = parseWith(Index, value, content.what).manifests.filter(isImage)
    const hasWanted = entries.some(isWanted)
    const images: ContainerImage[] = []
    for (const entry of entries) {
      const names = NAME_ANNOTATIONS.flatMap((key) => entry.annotations?.[key] ?? [])
      const platform = entry.platform ?? undefined
      if (hasWanted && platform !== undefined && !isWanted(entry) && names.length === 0) continue
      const below = { digests: origin.digests, names: [...origin.names, ...names], platform }
      if (mayBeMissing(below) && !source.has(entry)) continue
      images.push(...(await visit(contentOf(entry, 'manifest'), below)))
    }
    return images
  }

  /** `docker save` writes the whole index of an image, but only the platforms that were pulled. */
  const mayBeMissing = (origin: Origin): boolean =>
    origin.platform !== undefined && !isWanted(origin)

  return visit(top, { names: [], digests: [] })
}

const isIndex = (value: unknown): boolean =>
  typeof value === 'object' && value !== null && 'manifests' in value

/** An index may list other things too, such as the attestations of BuildKit, whose platform is `unknown`. */
const isImage = ({ mediaType = 'manifest', platform }: Descriptor): boolean =>
  /manifest|index/.test(mediaType) && platform?.os !== 'unknown'
