/** Simulates `src/node/coordinator/uplink/uplink.ts`: a node's connection to its parent. */
import type { Timer } from '../../../src/base/clock.ts'
import { ParentDialSchedule } from '../../../src/node/links/parent-dial-schedule.ts'
import {
  DESCENDANT_REPORT_DELAY_MS,
  PARENT_LOSS_TIMEOUT_MS,
  isParentCycleReason,
  parentCycleReasonOf,
  UplinkSession,
} from '../../../src/node/coordinator/uplink/uplink-session.ts'
import { WorkMessage, type DesiredStateMessage } from '../../../src/wire/work/work-messages.ts'
import { Calls } from './calls.ts'
import type { Driver } from './driver.ts'
import { Liar } from './lies.ts'
import type { Machine } from './machine.ts'
import type { Answer, Call, Message } from './messages.ts'
import type { LinkEnd } from './network.ts'
import type { TreeWorld } from './world.ts'

const BELOW_ANSWER_MS = 30_000

interface Session {
  readonly end: LinkEnd
  readonly calls: Calls
  readonly state: UplinkSession
  isTelling: boolean
  isSyncAsked: boolean
}

export interface UplinkHandlers {
  /** Called when the node has a new parent or a new path to the root. */
  onWay(): void
}

export class SimUplink {
  readonly #world: TreeWorld
  readonly #machine: Machine
  readonly #driver: Driver
  readonly #handlers: UplinkHandlers
  #liar: Liar | undefined
  readonly #dialSchedule: ParentDialSchedule
  /** Last connection error, by parent name. */
  readonly #errors = new Map<string, string>()
  #session: Session | undefined
  #lostAtMs: number
  #paced: Timer | undefined
  #belowTimer: Timer | undefined

  constructor(world: TreeWorld, machine: Machine, driver: Driver, handlers: UplinkHandlers) {
    this.#world = world
    this.#machine = machine
    this.#driver = driver
    this.#handlers = handlers
    this.#dialSchedule = new ParentDialSchedule(machine.spec.parents.length)
    this.#lostAtMs = world.clock.nowMs()
    if (machine.spec.builds?.isLiar === true) this.#liar = new Liar(world, machine)
  }

  get isUp(): boolean {
    return this.#session !== undefined
  }
  get parentId(): string | undefined {
    return this.#session?.end.remoteId
  }
  /** Whether no parent has been reachable for `PARENT_LOSS_TIMEOUT_MS`. */
  get isCutOff(): boolean {
    return !this.isUp && this.#world.clock.nowMs() - this.#lostAtMs >= PARENT_LOSS_TIMEOUT_MS
  }

  /** Whether all configured parents are descendants of this node. */
  get isTop(): boolean {
    const { parents } = this.#machine.spec
    return (
      !this.isUp && parents.every((name) => isParentCycleReason(this.#errors.get(name) ?? null))
    )
  }

  // ---- choosing a parent

  dial(): void {
    const { at, delayMs } = this.#dialSchedule.next(this.#world.random)
    const name = this.#machine.spec.parents[at]
    if (name === undefined) return
    this.#world.clock.setTimer(delayMs, () => {
      if (!this.#driver.isAlive) return
      this.#world.network.dial(this.#machine, this.#world.machineOf(name), (end) => {
        if (!this.#driver.isAlive) return
        if (typeof end === 'string') {
          this.#errors.set(name, end)
          this.#dialSchedule.failed()
          this.dial()
        } else this.#use(end)
      })
    })
  }

  #use(end: LinkEnd): void {
    const { clock } = this.#world
    const { scheduler } = this.#driver
    const sinceMs = clock.nowMs()
    const calls = new Calls(this.#world, end)
    const state = new UplinkSession(scheduler, this.#machine.peerId, end.remoteId)
    const session: Session = { end, calls, state, isTelling: false, isSyncAsked: false }
    end.handlers = {
      onMessage: (message) => this.#receive(session, message),
      onClosed: (reason) => {
        calls.closed()
        this.#errors.set(end.remote.name, reason)
        if (!this.#driver.isAlive) return
        this.#world.trace(() => `${this.#machine.name} lost ${end.remote.name}: ${reason}`)
        this.#dialSchedule.ended(clock.nowMs() - sinceMs)
        if (this.#session === session) {
          this.#session = undefined
          this.#lostAtMs = clock.nowMs()
          this.#driver.apply({ type: 'uplink-down', isRing: isParentCycleReason(reason) })
        }
        this.dial()
      },
    }
    const reason = parentCycleReasonOf(scheduler, this.#machine.peerId, {
      peerId: end.remoteId,
      name: end.remote.name,
    })
    if (reason !== undefined) {
      end.close(reason)
      this.#driver.apply({ type: 'uplink-down', isRing: true })
      return
    }
    this.#world.trace(() => `${this.#machine.name} reached ${end.remote.name}`)
    this.#session = session
    this.#errors.delete(end.remote.name)
    this.#driver.apply({ type: 'uplink-up', peerId: end.remoteId, boot: end.remote.boot })
    this.request()
    this.belowChanged()
    this.#handlers.onWay()
  }

  // ---- sending

  /** Sends a heartbeat. */
  beat(): void {
    this.#session?.state.beat()
    this.request()
  }

  /** Schedules a report to the parent, subject to pacing. */
  request(): void {
    const session = this.#session
    if (session === undefined) return
    const { clock } = this.#world
    const waitMs = session.state.waitMs(clock.nowMs())
    this.#paced?.cancel()
    if (waitMs <= 0) this.#sync(session)
    else if (Number.isFinite(waitMs))
      this.#paced = clock.setTimer(waitMs, () => this.#sync(session))
  }

  /** Sends one coalesced report at the end of this event loop turn. */
  #sync(session: Session): void {
    if (session.isSyncAsked) return
    session.isSyncAsked = true
    const { clock } = this.#world
    clock.setTimer(0, () => {
      session.isSyncAsked = false
      if (!this.#driver.isAlive || this.#session !== session) return
      const message = session.state.sync(clock.nowMs())
      if (message === undefined) return
      session.end.send(overWire(this.#world, this.#liar?.say(message) ?? message))
    })
  }

  /** Schedules a report of changed descendants. */
  belowChanged(): void {
    if (this.#session === undefined || this.#belowTimer !== undefined) return
    this.#belowTimer = this.#world.clock.setTimer(DESCENDANT_REPORT_DELAY_MS, () => {
      this.#belowTimer = undefined
      if (this.#driver.isAlive && this.#session !== undefined) this.#tellBelow(this.#session)
    })
  }

  #tellBelow(session: Session): void {
    if (session.isTelling) return
    const below = session.state.below()
    if (below === undefined) return
    session.isTelling = true
    session.calls.call({ method: 'below', below }, BELOW_ANSWER_MS, ({ ok }) => {
      session.isTelling = false
      if (!ok || this.#session !== session) return
      session.state.toldBelow(below)
      this.#tellBelow(session)
    })
  }

  /** Calls the parent, or fails immediately if there is none. */
  call(call: Call, limitMs: number, done: (answer: Answer) => void): void {
    if (this.#session === undefined) done({ ok: false, reason: 'the root cannot be reached' })
    else this.#session.calls.call(call, limitMs, done)
  }

  // ---- receiving

  #receive(session: Session, message: Message): void {
    if (!this.#driver.isAlive) return
    switch (message.type) {
      case 'desired':
        this.#take(session, message)
        return
      case 'answer':
        session.calls.answered(message.id, message.answer)
        return
      case 'sync':
      case 'call':
        throw new Error(`a parent does not say ${message.type}`)
    }
  }

  #take(session: Session, message: DesiredStateMessage): void {
    const heard = session.state.take(message, this.#world.clock.nowMs())
    switch (heard.kind) {
      case 'loop':
        session.end.close(heard.reason)
        return
      case 'orders':
        this.#driver.apply(heard.event)
        if (heard.isOtherWay) this.#handlers.onWay()
        return
    }
  }
}

/** Round-trips a message through its encoding, preserving its type. */
export function overWire<T extends WorkMessage & Message>(
  world: TreeWorld,
  message: T,
): Extract<WorkMessage, { type: T['type'] }> {
  const arrived = world.overWire<WorkMessage>(WorkMessage, message)
  if (isOf<T['type']>(message.type, arrived)) return arrived
  throw new Error(`a ${message.type} came as a ${arrived.type}`)
}

function isOf<K extends WorkMessage['type']>(
  type: K,
  message: WorkMessage,
): message is Extract<WorkMessage, { type: K }> {
  return message.type === type
}
