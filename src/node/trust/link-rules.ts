/**
 * What a peer may say on the link to its parent or child, by its roles. What its users ask is judged by whoever
 * answers that (principals.ts): it may have come a long way.
 */
import { MeshError } from '../../base/errors.ts'
import type { Policy } from '../../wire/trust/trust-fact.ts'
import type { TrustBook } from '../../wire/trust/trust-book.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import { may, type OperationName } from '../../wire/trust/roles.ts'
import type { Call, SyncMessage } from '../../wire/work/work-messages.ts'
import { tagsUnder } from './policy.ts'
import { standingOf, type Standing } from './standing.ts'

interface CallRule {
  /** The end of a link that may send the call. */
  readonly from: 'child' | 'parent' | 'both'
  /** Undefined for a call that every member may send, and for questions of users. */
  readonly needs?: OperationName
}

const CALLS = {
  submit: { from: 'child' },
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
  power: { from: 'parent', needs: 'lead' },
  roots: { from: 'parent', needs: 'lead' },
  handOver: { from: 'parent', needs: 'lead' },
  down: { from: 'parent', needs: 'lead' },
  survey: { from: 'parent', needs: 'lead' },
  trust: { from: 'both' },
} as const satisfies Record<Call['method'], CallRule>

type MethodFrom<End> = {
  [Method in Call['method']]: (typeof CALLS)[Method]['from'] extends End ? Method : never
}[Call['method']]
type CallFrom<End> = Extract<Call, { method: MethodFrom<End> }>
export type ChildCall = CallFrom<'child'>

/** Throws MESH0603 for a call that only a parent may send. */
export function fromChild(call: Call): ChildCall {
  if (isFrom(call, 'child')) return call
  throw new MeshError('MESH0603', `only a parent may send ${call.method}`)
}

/** Throws MESH0603 for a call that only a child may send. */
export function fromParent(call: Call): CallFrom<'parent'> {
  if (isFrom(call, 'parent')) return call
  throw new MeshError('MESH0603', `a parent does not ask for ${call.method}`)
}

const isFrom = <End extends CallRule['from']>(call: Call, end: End): call is CallFrom<End> =>
  CALLS[call.method].from === end

/** Throws MESH0123. */
export function checkCall(call: Call, { roles }: Standing, name: string): void {
  const { needs }: CallRule = CALLS[call.method]
  // Every node says that nobody is below it.
  const isEmpty = call.method === 'below' && call.added.length === 0
  if (needs === undefined || isEmpty || may(roles, needs)) return
  throw new MeshError(
    'MESH0123',
    `${name} may not ask for "${call.method}": its roles are ${roles.join(', ')}`,
  )
}

/**
 * What a node may do that says `record` of itself. One without a certificate may do what `by` may, who told of it.
 * Throws MESH0123 if the record claims more than that, and the errors of `TrustBook.admit`.
 */
export function checkRecord(
  { peerId, name, roles, certificate }: PeerRecord,
  {
    book,
    by,
    nowWallMs,
  }: {
    readonly book: TrustBook | undefined
    readonly by: Standing
    readonly nowWallMs: number
  },
): Standing {
  // Those above go by the record alone: without one this node would pass for what its parent is.
  if (certificate === undefined && by.certificate?.holder === peerId)
    throw new MeshError('MESH0123', `${name} leaves its certificate out of its record`)
  const standing =
    book === undefined || certificate === undefined
      ? { roles: by.roles, tags: [] }
      : standingOf(book.admit(certificate, peerId, nowWallMs))
  const stray = roles.filter((role) => !standing.roles.includes(role))
  if (stray.length > 0)
    throw new MeshError(
      'MESH0123',
      `${name} says that it is ${stray.join(', ')}; its certificate allows ${standing.roles.join(', ')}`,
    )
  if (standing.certificate !== undefined && standing.certificate.name !== name)
    throw new MeshError('MESH0123', `${standing.certificate.name} says that its name is ${name}`)
  return standing
}

/** Features that begin so are tags of certificates: nodes do not give them to themselves. */
const TAG = 'tag:'

/** What a child may tell of itself: without what its roles do not allow, and with its tags. */
export function allowedSync(
  message: SyncMessage,
  { roles, tags }: Standing,
  policy: Policy | undefined,
): SyncMessage {
  const isRelay = may(roles, 'relay')
  const { bundle, away, recoveringMs, ...own } = message
  const isSubtree = isRelay && bundle !== undefined
  if (!may(roles, 'build')) return { ...own, environments: [], running: [], finished: [] }
  return {
    // Those of a subtree are as the relay found them in the certificates below it.
    ...(isSubtree ? { ...own, bundle } : withTags(own, tagsUnder(policy, tags))),
    ...(isRelay && away !== undefined ? { away } : {}),
    ...(isRelay && recoveringMs !== undefined ? { recoveringMs } : {}),
  }
}

/** What a node tells, with these tags as features of its environments and no others. */
export function withTags(message: SyncMessage, tags: readonly string[]): SyncMessage {
  const claims = ({ features }: SyncMessage['environments'][number]): boolean =>
    features.some((feature) => feature.startsWith(TAG))
  // The scheduler sees at once that nothing changed where it is given the same list.
  if (tags.length === 0 && !message.environments.some(claims)) return message
  const told = [...new Set(tags)].map((tag) => `${TAG}${tag}`)
  const environments = message.environments.map((environment) => ({
    ...environment,
    features: [...environment.features.filter((feature) => !feature.startsWith(TAG)), ...told],
  }))
  return { ...message, environments }
}
