/** Whether a data directory is that of a member. Nothing is written to it, since it may be an empty mount point. */
import { hasCode, MeshError } from '../../../base/errors.ts'
import { identityDirectory } from '../../process/identity.ts'
import { readEtcdEnrollment } from '../../roots/etcd-marker.ts'
import { readMembership } from '../../trust/membership-file.ts'

export async function hasJoined(data: string): Promise<boolean> {
  try {
    return (
      (readEtcdEnrollment(data) ?? (await readMembership(identityDirectory(data)))) !== undefined
    )
  } catch (error) {
    if (hasCode(error, 'ENOENT', 'ENOTDIR')) return false
    throw error
  }
}

export class MissingMembershipError extends MeshError {
  constructor(data: string) {
    super('MESH0104', `this node has joined a mesh, but ${data} has no membership`, {
      hints: [
        'mount its disk; the service then starts by itself',
        'or, if the data is lost, join again: mesh-node join --service TOKEN',
        'or, after leave-etcd or restore, run it as the root: mesh-node install-service --unset joined,etcd',
        'or make it the root of a new mesh: mesh-node install-service --unset joined',
      ],
    })
  }
}
