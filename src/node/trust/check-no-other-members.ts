/** Checks whether a root's mesh has other members before the root abandons it. */
import { MeshError } from '../../base/errors.ts'
import { plural } from '../../base/units.ts'
import { openLevelMembers } from '../state/level-members.ts'
import { loadMemberRegistry } from './member-registry.ts'

/** Throws MESH0604 with `hints` if the mesh has other members. The root must not be running. */
export async function checkNoOtherMembers(
  data: string,
  own: { readonly peerId: string },
  hints: readonly string[],
): Promise<void> {
  await using table = await openLevelMembers(data)
  const others = [...loadMemberRegistry(table).members.values()].filter(
    ({ holder }) => holder !== own.peerId,
  )
  if (others.length === 0) return
  throw new MeshError(
    'MESH0604',
    `this node is the root of a mesh with ${plural(others.length, 'other member')}, ${others[0]?.name} among them`,
    { hints: [...hints] },
  )
}
