/**
 * The link of a node to its parent: reports the state of this subtree, receives the desired state, and handles the
 * parent's calls. If parents form a loop, the node with the smallest id in it disconnects.
 */
import type { Logger } from 'pino'
import type { Clock, Timer } from '../../../base/clock.ts'
import { deadline } from '../../../base/clock.ts'
import { MeshError, messageOf } from '../../../base/errors.ts'
import { orAborted } from '../../../base/or-aborted.ts'
import type { Random } from '../../../base/random.ts'
import type { Event } from '../../../scheduler/state/events.ts'
import type { Scheduler } from '../../../scheduler/scheduler.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import { Done, FEATURE_TREE, type DesiredMessage } from '../../../wire/work/work-messages.ts'
import { createParents, type Parents, type ParentStatus } from '../../links/parents.ts'
import type { LinkHandlers, PeerLink } from '../../links/peer-link.ts'
import { inKnownWords } from './known-words.ts'
import { BELOW_PACE_MS, CUT_OFF_MS, isLoop, objection, UplinkSession } from './uplink-session.ts'

const BELOW_ANSWER_MS = 30_000
/** How long a node that stops waits for its parent to hear so. */
const LEAVE_MS = 1_000

export interface UplinkDeps {
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
  readonly self: () => PeerRecord
  readonly scheduler: Scheduler
  readonly apply: (event: Event) => void
  /** Has the scheduler hear now what the worker of this node would tell it later. */
  readonly catchUp: () => void
  /** Opens a link to a parent at one address. */
  readonly connect: (
    address: string,
    handlers: LinkHandlers,
    signal: AbortSignal,
  ) => Promise<PeerLink>
  /** Answers what the parent asks. */
  readonly serve: LinkHandlers['onCall']
  /** The way to the root is another one, or is there again. */
  readonly onWay: (parent: string) => void
  readonly onLink: (link: PeerLink) => void
  /** The parent knows who is below this node: it takes their results. */
  readonly onKnown: () => void
}

interface Session {
  readonly link: PeerLink
  readonly state: UplinkSession
  isTelling: boolean
}

export class Uplink implements AsyncDisposable {
  readonly #deps: UplinkDeps
  readonly #parents: Parents
  #session: Session | undefined
  #lostAtMs: number
  #paced: Timer | undefined
  #belowTimer: Timer | undefined
  #isStopped = false
  /** Resolves when the parent has heard of nodes below, or is lost. */
  #told = Promise.withResolvers<void>()
  /** The last message to the parent, once it is sent. */
  #lastSeq: number | undefined
  readonly #left = Promise.withResolvers<void>()

  constructor(deps: UplinkDeps, addresses: readonly string[]) {
    this.#deps = deps
    this.#lostAtMs = deps.clock.nowMs()
    const { clock, random, log } = deps
    this.#parents = createParents(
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

  /** Why this node gets no work from above, with what to do; undefined while it does. */
  get problem(): string | undefined {
    if (this.#session === undefined) return 'the root is not reached'
    if (!this.#deps.scheduler.isParentRefused) return undefined
    const { name } = this.#session.link.remote.record
    return `this node refuses the orders of its parent ${name}, because it has worked for a later start of ${name} than the one that answers now: two copies of ${name} have been running. Stop the one that is not meant to run; if this is the right one, restart ${name}`
  }

  isKnownAbove(peerId: string): boolean {
    return this.#session?.state.isKnownAbove(peerId) === true
  }

  /**
   * Resolves when the parent knows that the node is below this one, which it is told a moment after that has connected.
   * Throws only the reason of `signal`.
   */
  async untilKnownAbove(peerId: string, signal: AbortSignal): Promise<void> {
    const isWorthIt = (): boolean =>
      this.link()?.remote.features.includes(FEATURE_TREE) === true && !this.isKnownAbove(peerId)
    while (isWorthIt()) await orAborted(this.#told.promise, signal)
  }

  #tellWaiting(): void {
    this.#told.resolve()
    this.#told = Promise.withResolvers()
  }

  /** Nobody above has been reached for a while: this node is the head of what hangs below it. */
  get isCutOff(): boolean {
    return this.#session === undefined && this.#deps.clock.nowMs() - this.#lostAtMs >= CUT_OFF_MS
  }

  /** All of its parents are below it: this node is the root, whatever its settings say. */
  get isTop(): boolean {
    return (
      this.#session === undefined &&
      this.#parents.status().every(({ connected, error }) => !connected && isLoop(error))
    )
  }

  #use(link: PeerLink): void {
    const { scheduler, self, apply, log } = this.#deps
    const { peerId } = self()
    const { name } = link.remote.record
    const refusal = objection(scheduler, peerId, { peerId: link.peerId, name })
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
      if (!this.#isStopped) apply({ type: 'uplink-down', isRing: isLoop(reason) })
    })
    log.info({ parent: link.remote.record.name }, 'parent reached')
    this.request()
    this.belowChanged()
    this.#deps.onLink(link)
  }

  /** A heartbeat is due: the parent hears what is, whether it has changed or not. */
  beat(): void {
    this.#session?.state.beat()
    this.request()
  }

  /** What the parent should hear may have changed. */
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
      if (message === undefined) return undefined
      const known = inKnownWords(message, session.link.remote.features)
      if (!this.#isStopped) return known
      this.#lastSeq = known.seq
      return { ...known, state: 'draining', isLeaving: true }
    })
  }

  #take(message: DesiredMessage): void {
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

  /** Nodes below came, went or moved. */
  belowChanged(): void {
    if (this.#session === undefined || this.#belowTimer !== undefined) return
    this.#belowTimer = this.#deps.clock.setTimer(BELOW_PACE_MS, () => {
      this.#belowTimer = undefined
      if (this.#session !== undefined) void this.#tellBelow(this.#session)
    })
  }

  async #tellBelow(session: Session): Promise<void> {
    if (session.isTelling || !session.link.remote.features.includes(FEATURE_TREE)) return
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
            ...{ method: 'below', isWhole, added: [...added], gone: [...gone] },
            ...(forgotten.length === 0 ? {} : { forgotten: [...forgotten] }),
          },
          Done,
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

  /** A parent that knows that this node stops does not wait for it to come back. */
  async #leave(session: Session): Promise<void> {
    session.state.beat()
    this.#sync(session)
    const limit = this.#deps.clock.setTimer(LEAVE_MS, () => this.#left.resolve())
    await Promise.race([this.#left.promise, session.link.closed])
    limit.cancel()
  }
}
