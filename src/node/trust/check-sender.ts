/** Tells whether the sender of an API call is the node that the call names. */
import { MeshError } from '../../base/errors.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'

/** Throws MESH0603 if `user` is another member. */
export function checkSenderIsNode(record: PeerRecord, user: string): void {
  if (user === record.name) return
  // A node without a certificate is named `PARENT/NAME`, after the node that admitted it.
  if (record.certificate === undefined && user.endsWith(`/${record.name}`)) return
  throw new MeshError('MESH0603', `${user} speaks for the node ${record.name}`)
}
