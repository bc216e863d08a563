/** The state of the files that builds without an image can read, as a worker or a subtree reports it. */
import * as z from 'zod'
import { DigestBytes } from '../core/digest.ts'
import { sameLists } from '../../base/same-lists.ts'

/** Maximum number of distinct host file digests reported per subtree. */
export const HOST_FILE_DIGESTS_MAX = 1024

export const HostFilesWire = z.object({
  /** The distinct digests of the machines' host files. A machine whose files are changing contributes none. */
  digests: z.array(DigestBytes).max(HOST_FILE_DIGESTS_MAX),
  /** Time since which the files are unchanged, by the machine's clock. Set only for a single machine. */
  sinceWallMs: z.int().min(0).optional(),
  /** Whether a machine is scanning its files and will report their digest soon. */
  isScanning: z.boolean().optional(),
  /** Whether the subtree also has workers that report no digest, since they cannot watch their files. */
  isPartial: z.boolean().optional(),
})
export type HostFilesWire = z.infer<typeof HostFilesWire>

export const sameHostFiles = (
  a: HostFilesWire | undefined,
  b: HostFilesWire | undefined,
): boolean =>
  a === undefined || b === undefined
    ? a === b
    : a.sinceWallMs === b.sinceWallMs &&
      a.isScanning === b.isScanning &&
      a.isPartial === b.isPartial &&
      sameLists(a.digests, b.digests)
