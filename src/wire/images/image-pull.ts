/**
 * Images that the root pulls from registries.
 *
 * | method and path | body → answer |
 * |---|---|
 * | POST /api/images/REFERENCE/pull | PullOrder → PullState, within a second or so |
 *
 * The call is level-triggered: a client repeats it until the answer has the image, and the pull goes on without it.
 */
import * as z from 'zod'
import { hasCode, MeshError } from '../../base/errors.ts'
import { namesRegistry } from './image-reference.ts'
import { ImageView } from './images.ts'
import { System, text } from '../core/names.ts'

const count = z.int().min(0)

export const PullOrder = z.object({
  /** Chooses among the platforms of an index. An image without an index is taken whatever its system is. */
  system: System,
  /** Any name of one build of the user. All calls with it get the same image, even if the tag moves. */
  build: text(512).optional(),
  /** The registry must have answered within this time: an image that the mesh has from earlier is not enough. */
  maxAgeMs: count.optional(),
})
export type PullOrder = z.infer<typeof PullOrder>

export const PullProgress = z.object({
  /** `resolving`, `waiting` for other pulls, `downloading` or `storing`. */
  step: z.string(),
  /** The bytes are those of the compressed layers. */
  receivedBytes: count,
  totalBytes: count,
  fileCount: count,
})
export type PullProgress = z.infer<typeof PullProgress>

/** A state has either `image` or `progress`. */
export const PullState = z.object({
  image: ImageView.optional(),
  progress: PullProgress.optional(),
  warnings: z.array(z.string()).default([]),
})
export type PullState = z.infer<typeof PullState>

export interface ObtainedImage {
  readonly image: ImageView
  readonly warnings: readonly string[]
}

export interface ImageCalls {
  /** A GET, or a POST if it has a body. Throws the error that the API answers with. */
  ask<T>(schema: z.ZodType<T>, path: string, body?: PullOrder): Promise<T>
  /** Awaited before each further call. */
  onProgress?(progress: PullProgress): Promise<void>
}

export const imagePath = (name: string): string => `/api/images/${encodeURIComponent(name)}`

/**
 * The image that a build means by a name. Only a reference with a registry's host starts a first pull, so that a mistyped
 * name never becomes an image of Docker Hub. Throws MESH0601 for an unknown name, and as `pullImage` does.
 */
export async function obtainImage(
  calls: ImageCalls,
  name: string,
  order: PullOrder,
): Promise<ObtainedImage> {
  if (!namesRegistry(name)) {
    const image = await calls.ask(ImageView, imagePath(name))
    // The `name` of a pulled image is no reference, and means the image as it is.
    if (image.pulled === undefined || image.name === name) return { image, warnings: [] }
  }
  return pullImage(calls, name, () => order)
}

/** Asks until the pull has ended. Throws why it failed, and MESH0121 for a root that cannot pull. */
export async function pullImage(
  calls: ImageCalls,
  reference: string,
  order: () => PullOrder,
): Promise<ObtainedImage> {
  for (;;) {
    const { image, progress, warnings } = await calls
      .ask(PullState, `${imagePath(reference)}/pull`, order())
      .catch((error: unknown) => {
        // An image that a registry lacks has another code: this one is about the route.
        throw hasCode(error, 'MESH0601') ? olderRoot(reference) : error
      })
    if (image !== undefined) return { image, warnings }
    if (progress !== undefined) await calls.onProgress?.(progress)
  }
}

const olderRoot = (reference: string): MeshError =>
  new MeshError('MESH0121', `the root runs an older version, which cannot pull ${reference}`, {
    hints: [
      'upgrade the root',
      'or upload the image under a plain name: docker save IMAGE | mesh image put NAME -',
    ],
  })
