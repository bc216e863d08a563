/**
 * The link of a node to its parent: reports the state of this subtree, receives the desired state, and handles the
 * parent's calls. If parents form a loop, the node with the smallest id in it disconnects.
 */
import type { Logger } from 'pino'
import type { Clock, Timer } from '../../../base/clock.ts'
import { deadline } from '../../../base/clock.ts'
import { MeshError, messageOf } from '../../../base/errors.ts'
import { raceWithAbort } from '../../../base/or-aborted.ts'
import type { Random } from '../../../base/random.ts'
import type { Event } from '../../../scheduler/state/events.ts'
import type { Scheduler } from '../../../scheduler/scheduler.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import { CallStatus, type DesiredStateMessage } from '../../../wire/work/work-messages.ts'
import {
  createParentConnector,
  type ParentConnector,
  type ParentStatus,
} from '../../links/parents.ts'
import type { LinkHandlers, PeerLink } from '../../links/peer-link.ts'
import {
  DESCENDANT_REPORT_DELAY_MS,
  PARENT_LOSS_TIMEOUT_MS,
  isParentCycleReason,
  parentCycleReasonOf,
  UplinkSession,
} from './uplink-session.ts'

const BELOW_ANSWER_MS = 30_000
/** Maximum time that a stopping node waits for its parent to acknowledge the shutdown. */
const LEAVE_MS = 1_000

export interface UplinkDeps {
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
  readonly self: () => PeerRecord
  readonly scheduler: Scheduler
  readonly apply: (event: Event) => void
  /** Flushes the local worker's pending updates to the scheduler. */
  readonly catchUp: () => void
  /** Opens a link to a parent at one address. */
  readonly connect: (
    address: string,
    handlers: LinkHandlers,
    signal: AbortSignal,
  ) => Promise<PeerLink>
  /** Returns the peer id of the node that answers at an address, without joining it. Never rejects. */
  readonly peerAt: (address: string) => Promise<string | undefined>
  readonly serve: LinkHandlers['onCall']
  /** Called when the path to the root changes or is restored. */
  readonly onWay: (parent: string) => void
  readonly onLink: (link: PeerLink) => void
  /** Called once the parent knows this node's descendants, and so accepts their results. */
  readonly onKnown: () => void
}

interface Session {
  readonly link: PeerLink
  readonly state: UplinkSession
  isTelling: boolean
}

export class Uplink implements AsyncDisposable {
  readonly #deps: UplinkDeps
  readonly #parents: ParentConnector
  #session: Session | undefined
  #lostAtMs: number
  #paced: Timer | undefined
  #belowTimer: Timer | undefined
  #isStopped = false
  /** Resolves when the parent acknowledges a report of descendants, or disconnects. */
  #told = Promise.withResolvers<void>()
  /** Sequence number of the final message before shutdown, once sent. */
  #lastSeq: number | undefined
  readonly #left = Promise.withResolvers<void>()

  constructor(deps: UplinkDeps, addresses: readonly string[]) {
    this.#deps = deps
    this.#lostAtMs = deps.clock.nowMs()
    const { clock, random, log } = deps
    this.#parents = createParentConnector(
      {
        clock,
        random,
        log,
        connect: (address, { signal }) =>
          deps.connect(
            address,
            { onCall: deps.serve, onDesired: (message) => this.#take(message) },
            signal,
          ),
        async isBack(address, current) {
          // The root has several addresses.
          if (address.endsWith(`/p2p/${current.peerId}`)) return false
          const peerId = await deps.peerAt(address)
          if (peerId === undefined || peerId === current.peerId) return false
          const parent = { peerId, name: address }
          return parentCycleReasonOf(deps.scheduler, deps.self().peerId, parent) === undefined
        },
      },
      { addresses, onLink: (link) => this.#use(link) },
    )
  }

  start(): void {
    this.#parents.start()
  }

  redial(): void {
    this.#parents.redial()
  }

  link(): PeerLink | undefined {
    return this.#session?.link
  }
  status(): readonly ParentStatus[] {
    return this.#parents.status()
  }

  /** The reason, if any, why this node gets no work from its parent, with advice. */
  get problem(): string | undefined {
    if (this.#session === undefined) return 'the root is not reached'
    if (!this.#deps.scheduler.isParentRefused) return undefined
    const { name } = this.#session.link.remote.record
    return `this node refuses the orders of its parent ${name}, because it has worked for a later start of ${name} than the one that answers now: two copies of ${name} have been running. Stop the one that is not meant to run; if this is the right one, restart ${name}`
  }

  isKnownAbove(peerId: string): boolean {
    return this.#session?.state.isKnownAbove(peerId) === true
  }

  /** Waits until a newly connected descendant has been reported to the parent. Throws only on abort. */
  async untilKnownAbove(peerId: string, signal: AbortSignal): Promise<void> {
    const isWorthIt = (): boolean => this.link() !== undefined && !this.isKnownAbove(peerId)
    while (isWorthIt()) await raceWithAbort(this.#told.promise, signal)
  }

  #tellWaiting(): void {
    this.#told.resolve()
    this.#told = Promise.withResolvers()
  }

  /** Undefined while a parent is connected. */
  get lostAtMs(): number | undefined {
    return this.#session === undefined ? this.#lostAtMs : undefined
  }

  /** Whether no parent has been reachable for `PARENT_LOSS_TIMEOUT_MS`. */
  get isCutOff(): boolean {
    return (
      this.#session === undefined &&
      this.#deps.clock.nowMs() - this.#lostAtMs >= PARENT_LOSS_TIMEOUT_MS
    )
  }

  /** Whether all configured parents are this node's descendants, which makes it the effective root. */
  get isTop(): boolean {
    return (
      this.#session === undefined &&
      this.#parents
        .status()
        .every(({ connected, error }) => !connected && isParentCycleReason(error))
    )
  }

  #use(link: PeerLink): void {
    const { scheduler, self, apply, log } = this.#deps
    const { peerId } = self()
    const { name } = link.remote.record
    const refusal = parentCycleReasonOf(scheduler, peerId, { peerId: link.peerId, name })
    if (refusal !== undefined) {
      link.close(refusal)
      apply({ type: 'uplink-down', isRing: true })
      return
    }
    const state = new UplinkSession(scheduler, peerId, link.peerId)
    const session: Session = { link, state, isTelling: false }
    this.#session = session
    const { boot, upMs } = link.remote
    apply({ type: 'uplink-up', peerId: link.peerId, boot, upMs })
    void link.closed.then((reason) => {
      if (this.#session !== session) return
      this.#session = undefined
      this.#tellWaiting()
      this.#lostAtMs = this.#deps.clock.nowMs()
      if (!this.#isStopped) apply({ type: 'uplink-down', isRing: isParentCycleReason(reason) })
    })
    log.info({ parent: link.remote.record.name }, 'parent reached')
    this.request()
    this.belowChanged()
    this.#deps.onLink(link)
  }

  /** Sends the current state to the parent as a heartbeat. */
  beat(): void {
    this.#session?.state.beat()
    this.request()
  }

  /** Schedules a sync message if the state has changed. */
  request(): void {
    const session = this.#session
    if (session === undefined) return
    const { clock } = this.#deps
    const waitMs = session.state.waitMs(clock.nowMs())
    this.#paced?.cancel()
    if (waitMs <= 0) this.#sync(session)
    else if (Number.isFinite(waitMs))
      this.#paced = clock.setTimer(waitMs, () => this.#sync(session))
  }

  #sync(session: Session): void {
    const { clock } = this.#deps
    session.link.requestSync(() => {
      if (this.#session !== session) return undefined
      this.#deps.catchUp()
      const message = session.state.sync(clock.nowMs())
      if (message === undefined || !this.#isStopped) return message
      this.#lastSeq = message.seq
      return { ...message, state: 'draining', isLeaving: true }
    })
  }

  #take(message: DesiredStateMessage): void {
    const session = this.#session
    if (session === undefined) return
    const { clock, log, scheduler, apply, onWay } = this.#deps
    if (this.#lastSeq !== undefined && message.ackSeq >= this.#lastSeq) this.#left.resolve()
    const heard = session.state.take(message, clock.nowMs())
    switch (heard.kind) {
      case 'loop':
        session.link.close(heard.reason)
        return
      case 'orders': {
        const wasRefused = scheduler.isParentRefused
        apply(heard.event)
        if (!wasRefused && scheduler.isParentRefused)
          log.warn({ epoch: message.epoch, reason: this.problem }, 'orders of the parent refused')
        if (heard.isOtherWay) onWay(session.link.peerId)
        return
      }
    }
  }

  /** Schedules a report after descendants have connected, disconnected or moved. */
  belowChanged(): void {
    if (this.#session === undefined || this.#belowTimer !== undefined) return
    this.#belowTimer = this.#deps.clock.setTimer(DESCENDANT_REPORT_DELAY_MS, () => {
      this.#belowTimer = undefined
      if (this.#session !== undefined) void this.#tellBelow(this.#session)
    })
  }

  async #tellBelow(session: Session): Promise<void> {
    if (session.isTelling) return
    const { clock, log } = this.#deps
    session.isTelling = true
    using limit = deadline(
      clock,
      BELOW_ANSWER_MS,
      () => new MeshError('MESH0120', 'the parent did not take in who is below'),
    )
    try {
      for (let below = session.state.below(); below !== undefined; below = session.state.below()) {
        const { isWhole, added, gone, forgotten = [] } = below
        await session.link.call(
          {
            method: 'below',
            isWhole,
            added: [...added],
            gone: [...gone],
            ...(forgotten.length === 0 ? {} : { forgotten: [...forgotten] }),
          },
          CallStatus,
          { signal: limit.signal },
        )
        session.state.toldBelow(below)
        this.#tellWaiting()
        if (below.isWhole) this.#deps.onKnown()
      }
    } catch (error) {
      log.info({ reason: messageOf(error) }, 'parent was not told who is below')
    } finally {
      session.isTelling = false
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isStopped = true
    this.#paced?.cancel()
    this.#belowTimer?.cancel()
    if (this.#session !== undefined) await this.#leave(this.#session)
    await this.#parents.stop()
  }

  /** Announces the shutdown, so that the parent does not wait for this node to reconnect. */
  async #leave(session: Session): Promise<void> {
    session.state.beat()
    this.#sync(session)
    const limit = this.#deps.clock.setTimer(LEAVE_MS, () => this.#left.resolve())
    await Promise.race([this.#left.promise, session.link.closed])
    limit.cancel()
  }
}
