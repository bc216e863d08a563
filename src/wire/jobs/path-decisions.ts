/** The root's decisions about the contents of Nix and Guix store paths (ADR 64). */
import * as z from 'zod'
import { BlobRefWire, DigestBytes } from '../core/digest.ts'
import { PeerId, text } from '../core/names.ts'
import { OUTPUTS_MAX } from './derivation.ts'

export const PathDecision = z.object({
  path: text(512),
  /** Identifies the object's archive and references. */
  content: DigestBytes,
  /** The listing of a closure that contains the object. */
  closure: BlobRefWire,
  /** The other outputs of the job that made it. */
  siblings: z.array(text(512)).max(OUTPUTS_MAX).optional(),
  /** The node that made it, and when. A revocation of that node drops the path. */
  built: z.object({ by: PeerId, atWall: z.int().min(0) }).optional(),
  /** Set if the path has no content now. `content` is then the one that was dropped. */
  isDropped: z.literal(true).optional(),
  /** When an operator last dropped the path. Later decisions keep it, since no earlier result may return. */
  droppedAtWall: z.int().min(0).optional(),
})
export type PathDecision = z.infer<typeof PathDecision>
