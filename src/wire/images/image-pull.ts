/**
 * `POST /api/images/REFERENCE/pull`: the root pulls an image from a registry.
 *
 * The call returns within about a second. The client polls until the response has the image; the pull continues even if
 * it stops.
 */
import * as z from 'zod'
import { hasCode, MeshError } from '../../base/errors.ts'
import { hasRegistryHost } from './image-reference.ts'
import { ImageView } from './images.ts'
import { System, text } from '../core/names.ts'

const count = z.int().min(0)

export const ImagePullRequest = z.object({
  /** The system to select from a multi-platform image. A single-platform image is used regardless. */
  system: System,
  /** Identifies one of the user's builds. Calls with the same value get the same image, even if the tag moves. */
  build: text(512).optional(),
  /** Maximum age of the registry lookup; an older cached image is not accepted. */
  maxAgeMs: count.optional(),
})
export type ImagePullRequest = z.infer<typeof ImagePullRequest>

export const PullProgress = z.object({
  /** The pull's phase: `resolving`, `waiting` for other pulls, `downloading` or `storing`. */
  step: z.string(),
  /** Compressed layer bytes received so far. */
  receivedBytes: count,
  totalBytes: count,
  fileCount: count,
})
export type PullProgress = z.infer<typeof PullProgress>

/** The state of a pull: `image` once it has finished, otherwise `progress`. */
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

export interface ImageApiClient {
  /** Sends a GET, or a POST if there is a body. Throws API errors. */
  ask<T>(schema: z.ZodType<T>, path: string, body?: ImagePullRequest): Promise<T>
  /** Receives the pull's progress; awaited between polls. */
  onProgress?(progress: PullProgress): Promise<void>
}

export const imagePath = (name: string): string => `/api/images/${encodeURIComponent(name)}`

/**
 * Resolves a build's image name. Only a reference with a registry host triggers a first pull, so a typo never pulls
 * from Docker Hub. Throws MESH0601 for an unknown name, and the errors of `pullImage`.
 */
export async function obtainImage(
  imageApi: ImageApiClient,
  name: string,
  order: ImagePullRequest,
): Promise<ObtainedImage> {
  if (!hasRegistryHost(name)) {
    const image = await imageApi.ask(ImageView, imagePath(name))
    // Skip the pull for an uploaded image, or one requested by its internal name instead of a registry reference.
    if (image.pulled === undefined || image.name === name) return { image, warnings: [] }
  }
  return pullImage(imageApi, name, () => order)
}

/** Polls until the pull ends. Throws the pull's error, or MESH0121 if the root is too old to pull. */
export async function pullImage(
  imageApi: ImageApiClient,
  reference: string,
  order: () => ImagePullRequest,
): Promise<ObtainedImage> {
  for (;;) {
    const { image, progress, warnings } = await imageApi
      .ask(PullState, `${imagePath(reference)}/pull`, order())
      .catch((error: unknown) => {
        // MESH0601 here means that the route is missing; a missing image has a different code.
        throw hasCode(error, 'MESH0601') ? olderRoot(reference) : error
      })
    if (image !== undefined) return { image, warnings }
    if (progress !== undefined) await imageApi.onProgress?.(progress)
  }
}

const olderRoot = (reference: string): MeshError =>
  new MeshError('MESH0121', `the root runs an older version, which cannot pull ${reference}`, {
    hints: [
      'upgrade the root',
      'or upload the image under a plain name: docker save IMAGE | mesh image put NAME -',
    ],
  })
