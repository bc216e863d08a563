/** Reports to a request's sessions which jobs they may send, and where their slots are. */
import type { Scheduler } from '../../../scheduler/scheduler.ts'
import {
  executingNodeOf,
  unfinishedStepsOf,
  type Request,
  type Step,
} from '../../../scheduler/state/model.ts'
import type { Session } from '../../../scheduler/work/sessions.ts'
import { encodeObject } from '../../../wire/codec/cbor.ts'
import type { DirectSessionUpdate, SlotPool } from '../../../wire/jobs/direct.ts'
import { PeerRecord } from '../../../wire/trust/peer-record.ts'
import { SPEED_NOISE } from '../../../scheduler/nodes/node-speed.ts'

/** Minimum delay between updates, for each slot pool. All pools are resent each time, so more pools mean fewer updates. */
const MS_PER_POOL = 5
/** The CPU time that the root takes from its own worker during a build. */
const ROOT_CPUS = 0.25

const encodedRecords = new WeakMap<PeerRecord, string>()

function encoded(record: PeerRecord): string {
  const text =
    encodedRecords.get(record) ?? Buffer.from(encodeObject(PeerRecord, record)).toString('base64')
  encodedRecords.set(record, text)
  return text
}

function poolsOf(scheduler: Scheduler, { demands }: Session): SlotPool[] {
  const pools = new Map<string, SlotPool>()
  for (const { shape, serving } of demands.values())
    for (const slot of serving.keys()) {
      const holder = scheduler.nodes.get(slot.node.peerId)
      // Skip a slot leased through a relay until the relay reports which worker has it.
      if (holder?.bundle !== undefined && slot.runner === undefined && slot.state === 'leased')
        continue
      const { peerId, name } = executingNodeOf(slot)
      const record = scheduler.recordOf(peerId) ?? scheduler.nodes.get(peerId)?.record
      if (record === undefined) continue
      const pool = pools.get(shape + peerId)
      if (pool !== undefined) pool.slots.push(slot.id)
      else
        pools.set(shape + peerId, {
          shape,
          peerId,
          name,
          record: encoded(record),
          slots: [slot.id],
          ...(holder && { speed: holder.speed }),
        })
    }
  const speeds = [...pools.values()].flatMap(({ speed }) => speed ?? []).toSorted((a, b) => a - b)
  const median = speeds[speeds.length >> 1] ?? 1
  for (const pool of pools.values()) {
    if (pool.speed === undefined) continue
    if (Math.max(pool.speed / median, median / pool.speed) < SPEED_NOISE) pool.speed = median
    if (scheduler.recordOf(pool.peerId)?.roles.includes('root'))
      pool.speed *= 1 - ROOT_CPUS / pool.slots.length
  }
  return [...pools.values()]
}

/** The updates for one event stream. The first has the whole state. */
export class DirectJobUpdates {
  readonly #scheduler: Scheduler
  readonly #request: Request
  readonly #changed = new Set<Step>()
  readonly #verdicts = new Map<Step, 'cleared' | 'withheld'>()
  readonly #pools = new WeakMap<Session, { readonly version: number; readonly nextMs: number }>()

  constructor(scheduler: Scheduler, request: Request) {
    this.#scheduler = scheduler
    this.#request = request
    for (const step of unfinishedStepsOf(request)) this.mark(step)
  }

  mark(step: Step): void {
    if (step.session === undefined) return
    const verdict = this.#scheduler.directJobAdmission.verdictOf(step)
    if (verdict === undefined) this.#verdicts.delete(step)
    else if (verdict !== this.#verdicts.get(step)) this.#changed.add(step)
  }

  /** Time at which the next update is due; infinity if nothing has changed. */
  get dueMs(): number {
    let dueMs = this.#changed.size > 0 ? 0 : Number.POSITIVE_INFINITY
    for (const session of this.#scheduler.sessions.of(this.#request))
      dueMs = Math.min(dueMs, this.#poolsDueMs(session))
    return dueMs
  }

  #poolsDueMs(session: Session): number {
    const told = this.#pools.get(session)
    return told?.version === session.poolsVersion ? Number.POSITIVE_INFINITY : (told?.nextMs ?? 0)
  }

  take(nowMs: number): DirectSessionUpdate[] {
    const updates = new Map<string, DirectSessionUpdate>()
    const updateOf = (session: string): DirectSessionUpdate => {
      const update = updates.getOrInsertComputed(session, () => ({
        session,
        cleared: [],
        withheld: [],
      }))
      return update
    }
    for (const session of this.#scheduler.sessions.of(this.#request)) {
      if (nowMs < this.#poolsDueMs(session)) continue
      const pools = poolsOf(this.#scheduler, session)
      const nextMs = nowMs + pools.length * MS_PER_POOL
      this.#pools.set(session, { version: session.poolsVersion, nextMs })
      updateOf(session.id).pools = pools
      // With new slots, resend which jobs the client may run, so that it cannot start one that the root has taken back.
      for (const step of this.#verdicts.keys()) this.mark(step)
    }
    for (const step of this.#changed) {
      const verdict = this.#scheduler.directJobAdmission.verdictOf(step)
      if (verdict === undefined || step.session === undefined) continue
      this.#verdicts.set(step, verdict)
      updateOf(step.session.id)[verdict].push(step.derivation.name)
    }
    this.#changed.clear()
    return [...updates.values()]
  }
}
