/**
 * Resolves the images of a derivation and its variants: checks them against the isolation level, looks up names in the
 * mesh, and ingests local directories.
 */
import { statSync } from 'node:fs'
import { resolve } from 'node:path'
import { hasCode, MeshError } from '../../base/errors.ts'
import type { InputRef } from '../../wire/jobs/derivation.ts'
import type { ImageView } from '../../wire/images/images.ts'
import type { Entry } from '../../wire/core/tree.ts'
import { SkippedFiles } from '../../files/image/skipped-files.ts'
import { readDirectory } from '../../files/image/read-directory.ts'
import type { Upload } from '../../client/upload/upload.ts'
import type { ImageRequirement, IsolationRequirement, Layer } from './image-description.ts'
import type { KeyPath } from './parsed-file.ts'

export type PlannedLayer =
  | {
      readonly kind: 'output'
      readonly derivation: string
      readonly output: string
      readonly path: KeyPath
    }
  | { readonly kind: 'image'; readonly name: string; readonly path: KeyPath }
  | {
      readonly kind: 'tree'
      readonly at: { readonly path: string } | { readonly cid: string }
      readonly path: KeyPath
    }

/** Converts `needs.image` to planned layers. `reference` parses `DERIVATION.OUTPUT`. */
export function planLayers(
  need: ImageRequirement,
  path: KeyPath,
  reference: (text: string) => { readonly derivation: string; readonly output: string },
): PlannedLayer[] {
  const layer = (given: Layer, at: KeyPath): PlannedLayer => {
    if (typeof given === 'string') return { kind: 'image', name: given, path: at }
    if ('output' in given)
      return { kind: 'output', ...reference(given.output), path: [...at, 'output'] }
    return { kind: 'tree', at: given, path: at }
  }
  return Array.isArray(need)
    ? need.map((given, index) => layer(given, [...path, index]))
    : [layer(need, path)]
}

export interface IsolationSettings {
  readonly isolation: IsolationRequirement | undefined
  readonly sealed: boolean | undefined
  readonly image: readonly PlannedLayer[] | undefined
  readonly variantImages: readonly (readonly PlannedLayer[] | undefined)[]
}

/** Determines whether the build is hermetic. For conflicting settings, returns the problem and the offending key. */
export function resolveIsolation({
  isolation,
  sealed,
  image,
  variantImages,
}: IsolationSettings):
  | { readonly sealed: boolean }
  | { readonly problem: string; readonly key: 'isolation' | 'image' } {
  const images = [image, ...variantImages].filter((layers) => layers !== undefined)
  const hasImage = images.some((layers) => layers.length > 0)
  if (isolation === 'host' && hasImage)
    return {
      problem: 'isolation = "host" means the machine as it is, and an image takes its place',
      key: 'isolation',
    }
  if (isolation === 'host' && sealed === true)
    return {
      problem: 'isolation = "host" has no sandbox, and sealed = true (hermetic) requires one',
      key: 'isolation',
    }
  if (isolation === 'image' && (image ?? []).length === 0 && !everyVariantHasOne(variantImages))
    return { problem: 'isolation = "image" needs an image: image = "NAME"', key: 'isolation' }
  if (isolation === 'image' && variantImages.some((layers) => layers?.length === 0))
    return {
      problem: 'isolation = "image", and a block of "when" has image = []: the host\'s own tools',
      key: 'isolation',
    }
  if (isolation !== undefined && isolation !== 'host' && sealed === false)
    return {
      problem: `isolation = "${isolation}" is always hermetic, which contradicts sealed = false`,
      key: 'isolation',
    }
  if (hasImage && sealed === false)
    return {
      problem: 'a build in an image is always hermetic, which contradicts sealed = false',
      key: 'image',
    }
  return { sealed: isolation === 'host' ? false : (sealed ?? true) }
}

const everyVariantHasOne = (images: IsolationSettings['variantImages']): boolean =>
  images.length > 0 && images.every((layers) => layers !== undefined && layers.length > 0)

export interface LayerResolutionContext {
  /** Base directory for relative paths. */
  readonly directory: string
  readonly upload: Upload
  readonly entryOfCid: (cid: string) => Promise<Entry>
  /** Looks up an image by name. Throws MESH0601 if it does not exist. */
  readonly imageOf: (name: string, system: string | undefined) => Promise<ImageView>
}

/** Resolves a layer to an input, plus a named image's system and environment. `host` selects the registry platform. */
export async function readLayer(
  context: LayerResolutionContext,
  layer: PlannedLayer,
  host: string | undefined,
): Promise<
  { readonly ref: InputRef; readonly system: string | undefined } & Pick<ImageView, 'env'>
> {
  if (layer.kind === 'output') {
    const { derivation, output } = layer
    return { ref: { kind: 'output', derivation, output }, system: undefined }
  }
  if (layer.kind === 'image') {
    const { digest, size, system, env } = await context.imageOf(layer.name, host)
    return { ref: { kind: 'entry', entry: { kind: 'dir', digest, size } }, system, env }
  }
  const { at } = layer
  const entry = 'cid' in at ? await context.entryOfCid(at.cid) : await readPath(context, at.path)
  return { ref: { kind: 'entry', entry }, system: undefined }
}

async function readPath(
  { directory, upload }: LayerResolutionContext,
  path: string,
): Promise<Entry> {
  const full = resolve(directory, path)
  try {
    if (!statSync(full).isDirectory())
      throw new MeshError('MESH0203', `${path} is no directory`, {
        hints: [`upload an archive first: mesh image put NAME ${path}`],
      })
  } catch (error) {
    if (!hasCode(error, 'ENOENT', 'ENOTDIR')) throw error
    throw new MeshError('MESH0205', `${path} does not exist (looked in ${directory})`, {
      cause: error,
    })
  }
  return readDirectory({ sink: upload.sink, leftOut: new SkippedFiles() }, full, {
    skipsUnreadable: false,
  })
}
