/** Has the root resolve or pull an image, over any client of the API. */
import type * as z from 'zod'
import { hasRegistryHost } from './image-reference.ts'
import { ImageView } from './images.ts'
import { PullState, type ImagePullRequest, type PullProgress } from './image-pull.ts'
import { pathOf, type ApiPath } from '../routes/route-path.ts'

export interface ObtainedImage {
  readonly image: ImageView
  readonly warnings: readonly string[]
}

export interface ImageApiClient {
  /** Sends a GET, or a POST if there is a body. Throws API errors. */
  ask<T, Body extends object>(
    schema: z.ZodType<T>,
    path: ApiPath<NoInfer<T>, Body>,
    body?: NoInfer<Body>,
  ): Promise<T>
  /** Receives the pull's progress; awaited between polls. */
  onProgress?(progress: PullProgress): Promise<void>
}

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
    const image = await imageApi.ask(ImageView, pathOf('GET /api/images/{id}', { id: name }))
    // Skip the pull for an uploaded image, or one requested by its internal name instead of a registry reference.
    if (image.pulled === undefined || image.name === name) return { image, warnings: [] }
  }
  return pullImage(imageApi, name, () => order)
}

/** Polls until the pull ends. Throws the pull's error. */
export async function pullImage(
  imageApi: ImageApiClient,
  reference: string,
  order: () => ImagePullRequest,
): Promise<ObtainedImage> {
  for (;;) {
    const { image, progress, warnings } = await imageApi.ask(
      PullState,
      pathOf('POST /api/images/{id}/pull', { id: reference }),
      order(),
    )
    if (image !== undefined) return { image, warnings }
    if (progress !== undefined) await imageApi.onProgress?.(progress)
  }
}
