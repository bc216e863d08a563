/** The question for the size of a blob that a graph names by its CID, from the client and between nodes. */
import * as z from 'zod'
import { DigestHex, Size } from '../core/digest.ts'

export const MIRROR_SIZES_MAX = 8

/** `POST /api/input-size`. With a `size`, sources that tell another one are ignored. */
export const InputSizeQuery = z.object({
  digest: DigestHex,
  size: Size.optional(),
  /** Whether the blob is the listing of a directory. */
  isTree: z.boolean().optional(),
})
export type InputSizeQuery = z.infer<typeof InputSizeQuery>

/** The size is null unless workers can get the blob without the node that the graph is submitted to. */
export const InputSize = z.object({ size: Size.nullable() })

export const SizeClaims = z.object({
  stored: Size.optional(),
  /** The distinct sizes that the node's mirrors tell. They are unverified. */
  mirrored: z.array(Size).max(MIRROR_SIZES_MAX),
})
export type SizeClaims = z.infer<typeof SizeClaims>
