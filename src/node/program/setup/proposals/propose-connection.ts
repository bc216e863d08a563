/** Proposes a node's listen and parent addresses, based on the mesh that it will be part of. */
import { servesOthers, type Role } from '../../../../wire/trust/roles.ts'
import {
  HTTP_PORT,
  isLoopback,
  NODE_PORT,
  parseDialAddress,
} from '../../../config/config-values.ts'
import type { MeshChoice } from '../machine.ts'
import type { ProposedSetting } from './proposal.ts'

const PEER_PORTS: readonly ProposedSetting[] = [
  { setting: 'node.listen', value: [`:${NODE_PORT}`], reason: 'other machines dial this one' },
  {
    setting: 'http.listen',
    value: `:${HTTP_PORT}`,
    reason: 'members fetch blobs here over TLS, at a third of the cost',
  },
]
const NO_PORT: ProposedSetting = {
  setting: 'node.listen',
  value: ['none'],
  reason: 'it only dials out, which works behind any router',
}

export function proposeConnection(
  place: MeshChoice,
  roles: readonly Role[],
): readonly ProposedSetting[] {
  // By default the node listens only on loopback.
  if (place.kind === 'alone') return []
  if (place.kind === 'new') return PEER_PORTS
  // A member already knows its parents.
  const parents = place.kind === 'join' ? place.parents : []
  const isHere =
    parents.length > 0 &&
    parents.every((parent) => isLoopback(parseDialAddress(parent)?.host ?? ''))
  const ports = isHere || !servesOthers(roles) ? [NO_PORT] : PEER_PORTS
  if (parents.length === 0) return ports
  const reason =
    parents.length === 1 ? 'work comes from there' : 'work comes from the first that answers'
  return [{ setting: 'node.parents', value: [...parents], reason }, ...ports]
}
