/** Whether anybody would miss the mesh that a node is the root of. */
import { MeshError } from '../../base/errors.ts'
import { plural } from '../../base/units.ts'
import { openLevelMembers } from '../state/level-members.ts'
import { registerIn } from './register.ts'

/** For a root that does not run. Throws MESH0604 with these hints where its mesh has other members. */
export async function checkAlone(
  data: string,
  own: { readonly peerId: string },
  hints: readonly string[],
): Promise<void> {
  await using table = await openLevelMembers(data)
  const others = [...registerIn(table).members.values()].filter(
    ({ holder }) => holder !== own.peerId,
  )
  if (others.length === 0) return
  throw new MeshError(
    'MESH0604',
    `this node is the root of a mesh with ${plural(others.length, 'other member')}, ${others[0]?.name} among them`,
    { hints: [...hints] },
  )
}
