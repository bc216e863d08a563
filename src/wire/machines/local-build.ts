/**
 * Lets a local build (`mesh jobserver`) borrow CPUs from the node on its machine.
 *
 * `POST /api/local-builds` streams `LocalBuildCpuGrant` updates as JSON lines. The CPUs are released when the connection ends.
 */
import * as z from 'zod'

/** Maximum number of CPUs for a local build; the same as for a derivation. */
export const LOCAL_CPUS_MAX = 4096

export const LocalBuild = z.object({
  cpus: z.int().min(1).max(LOCAL_CPUS_MAX),
  /** The client's process id, so that the node does not count its descendants as load from other programs. */
  pid: z.int().min(1).optional(),
})
export type LocalBuild = z.infer<typeof LocalBuild>

/** The number of CPUs that the local build should use from now on. */
export const LocalBuildCpuGrant = z.object({ cpus: z.int().min(1).max(LOCAL_CPUS_MAX) })
export type LocalBuildCpuGrant = z.infer<typeof LocalBuildCpuGrant>
