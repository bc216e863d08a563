/**
 * `POST /api/images/REFERENCE/pull`: the root pulls an image from a registry.
 *
 * The call returns within about a second. The client polls until the response has the image; the pull continues even if
 * it stops.
 */
import * as z from 'zod'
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
