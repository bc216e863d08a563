/**
 * The descriptors above 2 that this process has inherited. Node closes them in its children, and cannot tell them from its
 * own. So bin/mesh and mesh-client.c list them in a variable, after the process id.
 */
import type { Context } from '../../client/invocation/context.ts'

const INHERITED_FDS_ENV = 'MESH_DESCRIPTORS'

export function inheritedDescriptors(env: Context['env']): number[] {
  const [pid, ...descriptors] = (env[INHERITED_FDS_ENV] ?? '').split(' ').map(Number)
  return pid === process.pid ? descriptors.filter((fd) => fd > 2) : []
}
