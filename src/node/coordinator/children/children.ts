/** The coordinator's side of its links to child nodes and to this node's own worker, and the messages sent to them. */
import type { Logger } from 'pino'
import type { z } from 'zod'
import { MeshError } from '../../../base/errors.ts'
import type { SearchedChild } from '../../../gossip/holder-search.ts'
import { encodeObject } from '../../../wire/codec/cbor.ts'
import type { Policy } from '../../../wire/trust/trust-fact.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import {
  BlobHolders,
  NodeRpcCall,
  CallStatus,
  type DesiredStateMessage,
} from '../../../wire/work/work-messages.ts'
import type { ChildCallHandler } from '../calls/coordinator.ts'
import { desiredStateMessage } from './desired-message.ts'
import type { LocalBlobIndex } from '../blobs/local-blob-index.ts'
import type { DesiredStateChannel, SchedulerDriver } from '../driver/driver.ts'
import type { LinkHandlers, PeerLink } from '../../links/peer-link.ts'
import { restrictSyncToRoles, requireChildCall } from '../../trust/link-rules.ts'
import type { ConnectingMember } from '../../trust/peer-authorizer.ts'
import type { PeerPermissions } from '../../trust/peer-permissions.ts'
import { DuplicateIdentities } from './duplicate-identities.ts'
import { ChildHeartbeat } from './child-heartbeat.ts'

/** Maximum number of connected children; more are refused. */
const CHILDREN_MAX = 4_000

interface Child {
  readonly link: PeerLink
  readonly channel: DesiredStateChannel
  readonly heartbeat: ChildHeartbeat
}

interface ChildrenDeps {
  readonly driver: SchedulerDriver
  readonly locator: LocalBlobIndex
  readonly log: Logger
  readonly self: () => PeerRecord
  /** Called when descendants connect, disconnect or move. `forgotten` lists the nodes that a child has dropped. */
  readonly onBelow: (forgotten?: readonly string[]) => void
  /** Called when a child reports finished jobs. */
  readonly onWork: (peerId: string, jobCount: number) => void
  /** Returns a connected peer's permissions. Throws MESH0123 if the peer is no longer admitted. */
  readonly standingOf: (peerId: string) => PeerPermissions
  readonly policy: () => Policy | undefined
  /** Returns the permissions of a node whose record was relayed by `by`. Throws if the record claims too much. */
  readonly judge: (record: PeerRecord, by: PeerPermissions) => PeerPermissions
}

const NAMES_SHOWN = 5

function ignoredBy(names: readonly string[], self: string): string {
  const more = names.length > NAMES_SHOWN ? ` and ${names.length - NAMES_SHOWN} more` : ''
  const who = `${names.slice(0, NAMES_SHOWN).join(', ')}${more}`
  return `the orders of ${self} are ignored by ${who}, as happens after contact with a later start of ${self}: if a copy of ${self} runs elsewhere, stop one of the two; then restart ${who}`
}

export class ChildConnections {
  readonly #deps: ChildrenDeps
  readonly #children = new Map<string, Child>()
  readonly #duplicateIdentities = new DuplicateIdentities()

  constructor(deps: ChildrenDeps) {
    this.#deps = deps
  }

  link(peerId: string): PeerLink | undefined {
    return this.#children.get(peerId)?.link
  }

  problems(): string[] {
    const { driver, self } = this.#deps
    const ignoring = [...this.#children.keys()].flatMap((peerId) => {
      const node = driver.scheduler.nodes.get(peerId)
      return node?.ignoresOrders === true ? [node.record.name] : []
    })
    return [
      ...this.#duplicateIdentities.problems(driver.moment().nowMs),
      ...(ignoring.length === 0 ? [] : [ignoredBy(ignoring, self().name)]),
    ]
  }

  /** Throws MESH0115 if another machine with the same identity is already connected. */
  checkArrival({ peerId, name, start, address }: ConnectingMember): void {
    const host = /^\/ip[46]\/([^/]+)/.exec(address)?.[1] ?? address
    const where = `${start.place} (${host})`
    this.#checkTwin({ peerId, name }, { id: start.id, where })
  }

  #checkTwin(
    node: Pick<PeerRecord, 'peerId' | 'name'>,
    start: { id: string; where: string },
  ): void {
    const link = this.link(node.peerId)
    const presentId = link?.isHeard === true ? link.remote.boot : undefined
    this.#duplicateIdentities.arrive(node, start, presentId, this.#deps.driver.moment().nowMs)
  }

  /** Calls a descendant through the child that leads to it. Returns undefined without a route; throws remote errors. */
  async call<T>(
    peerId: string,
    call: NodeRpcCall,
    answer: z.ZodType<T>,
    signal: AbortSignal,
  ): Promise<T | undefined> {
    const direct = this.link(peerId)
    return direct === undefined
      ? this.callDown(peerId, call, answer, signal)
      : direct.call(call, answer, { signal })
  }

  /** Like `call`, but always wraps it as a forwarded call, so that a node without the method does not disconnect. */
  async callDown<T>(
    peerId: string,
    call: NodeRpcCall,
    answer: z.ZodType<T>,
    signal: AbortSignal,
  ): Promise<T | undefined> {
    const hop =
      this.link(peerId) ?? this.link(this.#deps.driver.scheduler.members.of(peerId)?.via ?? '')
    const down = { method: 'down', to: peerId, call: encodeObject(NodeRpcCall, call) } as const
    return hop?.call(down, answer, { signal })
  }

  get links(): PeerLink[] {
    return [...this.#children.values()].map(({ link }) => link)
  }

  /** The responsive children, for searches for blobs. Each may name only itself and its descendants. */
  get searchable(): SearchedChild[] {
    const { members } = this.#deps.driver.scheduler
    return [...this.#children.values()]
      .filter(({ link }) => link.isHeard)
      .map(({ link }) => ({
        peerId: link.peerId,
        async search(search, signal) {
          const call: NodeRpcCall = { method: 'search', ...search }
          const { holders } = await link.call(call, BlobHolders, { signal })
          const isInSubtree = (peerId: string): boolean =>
            peerId === link.peerId || members.of(peerId)?.via === link.peerId
          return { holders: holders.map(([digest, all]) => [digest, all.filter(isInSubtree)]) }
        },
      }))
  }

  /** Registers a child's link, and closes any stale link from the same peer. */
  attach(link: PeerLink, answer: ChildCallHandler): LinkHandlers {
    const { driver, locator, log, onBelow } = this.#deps
    if (this.#children.size >= CHILDREN_MAX && !this.#children.has(link.peerId))
      throw new MeshError('MESH0303', `this node has ${CHILDREN_MAX} children already`)
    const { record, mesh, protocols, boot } = link.remote
    // Another machine with this identity may have connected since the handshake.
    this.#checkTwin(record, { id: boot, where: record.http ?? 'another machine' })
    let seq = 0
    const channel: DesiredStateChannel = {
      requestDesired: () =>
        link.requestDesired(() => {
          heartbeat.sent()
          return this.desired(link.peerId, (seq += 1))
        }),
    }
    const heartbeat = new ChildHeartbeat(channel)
    this.#children.get(link.peerId)?.link.close('the same node has connected again')
    this.#children.set(link.peerId, { link, channel, heartbeat })
    driver.attach(record, { mesh, protocols }, boot, channel)
    locator.attached(link.peerId)
    onBelow()
    log.info({ peer: link.peerId, node: record.name }, 'node connected')
    void link.closed.then((reason) => {
      if (this.#children.get(link.peerId)?.link === link) {
        this.#children.delete(link.peerId)
        locator.detached(link.peerId)
      }
      driver.detach(link.peerId, channel, reason)
      onBelow()
      log.info({ peer: link.peerId, node: record.name, reason }, 'node disconnected')
    })
    return {
      onSync: (message) => {
        heartbeat.synced()
        const { standingOf, policy, onWork } = this.#deps
        const told = restrictSyncToRoles(message, standingOf(link.peerId), policy())
        const jobCount = driver.endedBy(link.peerId, told)
        if (jobCount > 0) onWork(link.peerId, jobCount)
        const node = driver.scheduler.nodes.get(link.peerId)
        const wasIgnoring = node?.ignoresOrders
        driver.sync(link.peerId, told)
        if (wasIgnoring === false && node?.ignoresOrders === true) {
          const reason = ignoredBy([record.name], this.#deps.self().name)
          log.warn({ peer: link.peerId, node: record.name, reason }, 'node ignores orders')
        }
      },
      onCall: (any, options) => {
        const call = requireChildCall(any)
        return call.method === 'below'
          ? this.#takeBelow(link.peerId, call)
          : answer(this.#bySomebodyBelow(link.peerId, call), options)
      },
    }
  }

  async #takeBelow(
    peerId: string,
    below: Extract<NodeRpcCall, { method: 'below' }>,
  ): Promise<Uint8Array<ArrayBuffer>> {
    const added = below.added.filter(({ record }) => this.#mayBeBelow(record, peerId))
    this.#deps.driver.apply({ type: 'below', peerId, below: { ...below, added } })
    for (const { record } of added) this.#deps.locator.attached(record.peerId)
    this.#deps.onBelow(below.forgotten)
    return encodeObject(CallStatus, { ok: true, bytes: 0, message: '' })
  }

  #mayBeBelow(record: PeerRecord, peerId: string): boolean {
    const { judge, standingOf, log } = this.#deps
    try {
      judge(record, standingOf(peerId))
      return true
    } catch (error) {
      log.warn({ err: error, peer: record.peerId, by: peerId }, 'node below a child was refused')
      return false
    }
  }

  /** Returns the permissions of the child `via` or of a node below it. Throws MESH0603 for any other node. */
  standingOf(peerId: string, via: string): PeerPermissions {
    const { driver, standingOf, judge } = this.#deps
    if (peerId === via) return standingOf(via)
    const member = driver.scheduler.members.of(peerId)
    if (member?.via !== via)
      throw new MeshError('MESH0603', `${peerId} is not known to be below ${via}`)
    return judge(member.record, standingOf(via))
  }

  /** Ensures that a child only makes calls on behalf of itself or its descendants. */
  #bySomebodyBelow<C extends NodeRpcCall>(peerId: string, call: C): C {
    const isBelow = (other: string): boolean =>
      this.#deps.driver.scheduler.members.of(other)?.via === peerId
    if (call.method === 'locate' && call.asker !== undefined && !isBelow(call.asker))
      return { ...call, asker: peerId }
    if (call.method === 'announce' && call.of !== undefined && !isBelow(call.of))
      throw new MeshError('MESH0603', `${call.of} is not known to be below ${peerId}`)
    return call
  }

  /** Returns a node's desired state, with input locations; undefined if the node has detached. */
  desired(peerId: string, seq: number): DesiredStateMessage | undefined {
    const { driver, self, locator } = this.#deps
    const desired = driver.desiredOf(peerId, seq)
    return (
      desired && desiredStateMessage(desired, seq, self(), (action) => locator.hintsFor(action))
    )
  }

  /** Sends every child its desired state, to renew leases and detect dead connections. */
  heartbeat(): void {
    for (const { heartbeat } of this.#children.values()) heartbeat.beat()
  }

  /** Closes the link to a node whose machine was powered off, since the node cannot close it. */
  disconnect(peerId: string, reason: string): void {
    this.#children.get(peerId)?.link.close(reason)
  }

  close(): void {
    for (const { link } of this.#children.values()) link.close('the node is stopping')
  }
}
