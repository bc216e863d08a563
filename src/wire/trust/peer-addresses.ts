/** Which nodes can connect according to their records. Firewalls and NAT do not show there. */
import type { PeerRecord } from './peer-record.ts'
import { servesOthers } from './roles.ts'

const LOOPBACK = /^(?:\/ip4\/127\.|\/ip6\/::1\/|https?:\/\/(?:127\.|localhost\b|\[::1\]))/

/** Whether `to` has an address that `from` could dial, judging only by their peer records. */
export function canDial(from: PeerRecord, to: PeerRecord): boolean {
  if (from.peerId === to.peerId) return true
  const isNear =
    from.loopback === undefined || to.loopback === undefined || from.loopback === to.loopback
  const addresses = to.http === null ? to.addresses : [...to.addresses, to.http]
  return addresses.some((address) => isNear || !LOOPBACK.test(address))
}

export const listensOnNetwork = ({
  addresses,
}: {
  readonly addresses: readonly string[]
}): boolean => addresses.some((address) => !LOOPBACK.test(address))

/** Whether the node can serve blobs in the root's place, which keeps the root's link and CPU free for scheduling. */
export const relievesRoot = (node: PeerRecord): boolean =>
  servesOthers(node.roles) && !node.roles.includes('root') && listensOnNetwork(node)
