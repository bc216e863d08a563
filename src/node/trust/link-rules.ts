/**
 * Role-based authorization of messages between a parent and a child. Forwarded user requests are authorized by the node
 * that handles them (caller-authenticator.ts).
 */
import { MeshError } from '../../base/errors.ts'
import type { Policy } from '../../wire/trust/trust-fact.ts'
import type { TrustState } from '../../wire/trust/trust-state.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import { hasPermission, type OperationName } from '../../wire/trust/roles.ts'
import type { NodeRpcCall, SyncMessage } from '../../wire/work/work-messages.ts'
import { effectiveTagsOf } from './policy.ts'
import { permissionsOfCertificate, type PeerPermissions } from './peer-permissions.ts'

interface CallRule {
  /** The end of a link that may send the call. */
  readonly from: 'child' | 'parent' | 'both'
  /** The permission required. Undefined for calls open to all members, and for forwarded user requests. */
  readonly needs?: OperationName
}

const CALLS = {
  submitSigned: { from: 'child' },
  api: { from: 'child' },
  events: { from: 'child' },
  certify: { from: 'child' },
  locate: { from: 'child', needs: 'find' },
  announce: { from: 'child', needs: 'find' },
  token: { from: 'child', needs: 'readBlobs' },
  results: { from: 'child', needs: 'readResults' },
  offer: { from: 'child', needs: 'relay' },
  below: { from: 'child', needs: 'relay' },
  pull: { from: 'parent', needs: 'lead' },
  push: { from: 'parent', needs: 'lead' },
  check: { from: 'parent', needs: 'lead' },
  keep: { from: 'parent', needs: 'lead' },
  images: { from: 'parent', needs: 'lead' },
  appeared: { from: 'parent', needs: 'lead' },
  search: { from: 'parent', needs: 'lead' },
  power: { from: 'parent', needs: 'lead' },
  roots: { from: 'parent', needs: 'lead' },
  handOver: { from: 'parent', needs: 'lead' },
  down: { from: 'parent', needs: 'lead' },
  survey: { from: 'parent', needs: 'lead' },
  trust: { from: 'both' },
} as const satisfies Record<NodeRpcCall['method'], CallRule>

type MethodFrom<End> = {
  [Method in NodeRpcCall['method']]: (typeof CALLS)[Method]['from'] extends End ? Method : never
}[NodeRpcCall['method']]
type CallFrom<End> = Extract<NodeRpcCall, { method: MethodFrom<End> }>
export type ChildCall = CallFrom<'child'>

/** Throws MESH0603 for a call that only a parent may send. */
export function requireChildCall(call: NodeRpcCall): ChildCall {
  if (isFrom(call, 'child')) return call
  throw new MeshError('MESH0603', `only a parent may send ${call.method}`)
}

/** Throws MESH0603 for a call that only a child may send. */
export function requireParentCall(call: NodeRpcCall): CallFrom<'parent'> {
  if (isFrom(call, 'parent')) return call
  throw new MeshError('MESH0603', `a parent does not ask for ${call.method}`)
}

const isFrom = <End extends CallRule['from']>(call: NodeRpcCall, end: End): call is CallFrom<End> =>
  CALLS[call.method].from === end

/** Throws MESH0123 if the peer's roles do not permit the call. */
export function authorizePeerCall(
  call: NodeRpcCall,
  { roles }: PeerPermissions,
  name: string,
): void {
  const { needs }: CallRule = CALLS[call.method]
  // Every node may report that it has no descendants.
  const isEmpty = call.method === 'below' && call.added.length === 0
  if (needs === undefined || isEmpty || hasPermission(roles, needs)) return
  throw new MeshError(
    'MESH0123',
    `${name} may not ask for "${call.method}": its roles are ${roles.join(', ')}`,
  )
}

/**
 * Validates a peer record and returns the node's permissions. A node without a certificate gets those of `by`, the peer
 * that reported it. Throws MESH0123 if the record claims more, and the errors of `TrustState.admit`.
 */
export function authorizePeerRecord(
  { peerId, name, roles, certificate }: PeerRecord,
  {
    trustState,
    by,
    nowWallMs,
  }: {
    readonly trustState: TrustState | undefined
    readonly by: PeerPermissions
    readonly nowWallMs: number
  },
): PeerPermissions {
  // Ancestors see only the peer record, and would give a node that omits its certificate its parent's permissions.
  if (certificate === undefined && by.certificate?.holder === peerId)
    throw new MeshError('MESH0123', `${name} leaves its certificate out of its record`)
  const permissions =
    trustState === undefined || certificate === undefined
      ? { roles: by.roles, tags: [] }
      : permissionsOfCertificate(trustState.admit(certificate, peerId, nowWallMs))
  const stray = roles.filter((role) => !permissions.roles.includes(role))
  if (stray.length > 0)
    throw new MeshError(
      'MESH0123',
      `${name} says that it is ${stray.join(', ')}; its certificate allows ${permissions.roles.join(', ')}`,
    )
  if (permissions.certificate !== undefined && permissions.certificate.name !== name)
    throw new MeshError('MESH0123', `${permissions.certificate.name} says that its name is ${name}`)
  return permissions
}

/** Prefix of features that come from certificate tags. Nodes cannot claim these themselves. */
const TAG = 'tag:'

/** Strips what a child's roles do not allow from its sync message, and adds its certified tags. */
export function restrictSyncToRoles(
  message: SyncMessage,
  { roles, tags }: PeerPermissions,
  policy: Policy | undefined,
): SyncMessage {
  const isRelay = hasPermission(roles, 'relay')
  const { bundle, away, recoveringMs, ...own } = message
  const isSubtree = isRelay && bundle !== undefined
  if (!hasPermission(roles, 'build')) return { ...own, environments: [], running: [], finished: [] }
  return {
    // For a subtree, keep the tags that the relay took from its descendants' certificates.
    ...(isSubtree ? { ...own, bundle } : withTags(own, effectiveTagsOf(policy, tags))),
    ...(isRelay && away !== undefined ? { away } : {}),
    ...(isRelay && recoveringMs !== undefined ? { recoveringMs } : {}),
  }
}

/** Returns the message with the tag features of each environment replaced by `tags`. */
export function withTags(message: SyncMessage, tags: readonly string[]): SyncMessage {
  const claims = ({ features }: SyncMessage['environments'][number]): boolean =>
    features.some((feature) => feature.startsWith(TAG))
  // Return the same object, so that the scheduler can detect "no change" by identity.
  if (tags.length === 0 && !message.environments.some(claims)) return message
  const told = [...new Set(tags)].map((tag) => `${TAG}${tag}`)
  const environments = message.environments.map((environment) => ({
    ...environment,
    features: [...environment.features.filter((feature) => !feature.startsWith(TAG)), ...told],
  }))
  return { ...message, environments }
}
