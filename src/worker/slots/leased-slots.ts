/** All slots of a worker. A job runs only in a slot leased for its node, user, session and requirements. */
import type { Logger } from 'pino'
import { withTimeoutFallback } from '../../base/timeout-fallback.ts'
import type { Derivation } from '../../wire/jobs/derivation.ts'
import { slotKindOf } from '../../wire/jobs/derivation-fields.ts'
import type { SlotJob, SlotLeaseTerms } from '../../wire/work/slot-leases.ts'
import type { AttemptOutcome } from '../../wire/work/work-messages.ts'
import type { Attempt } from '../attempt/attempt.ts'
import type { IncomingDirectJob, SlotLease } from './job-lease.ts'
import { SlotJobQueue } from './slot-job-queue.ts'
import { SlotReporter, type SlotReportSender } from './slot-reporter.ts'
import { Slot, type SlotDeps } from './slot.ts'

/** How long a job that arrives before its slot's lease waits for that lease. */
const LEASE_WAIT_MS = 1_000

/** The origin of a direct job. The node `holder` must be authenticated, and vouches for `user`. */
export type DirectJobSender = Pick<SlotLeaseTerms, 'holder' | 'user' | 'session'>

export interface JobRunner {
  run(job: IncomingDirectJob): Promise<SlotJob | undefined>
}

interface LeasedSlotsDeps extends Pick<SlotDeps, 'clock' | 'start' | 'hasUserland'> {
  readonly log: Logger
  readonly send: SlotReportSender
  readonly cancel: (attempts: readonly string[]) => void
}

const keyOf = ({ holder, user, session }: DirectJobSender, shape = ''): string =>
  JSON.stringify([holder, user, session, shape])

export class LeasedSlots implements Disposable {
  readonly #deps: LeasedSlotsDeps
  readonly #reporter: SlotReporter
  readonly #slots = new Set<Slot>()
  readonly #pools = new Map<string, SlotJobQueue>()
  readonly #early = new Set<{ readonly key: string; readonly resolve: () => void }>()
  #isDraining = false

  constructor(deps: LeasedSlotsDeps) {
    this.#deps = deps
    this.#reporter = new SlotReporter({
      ...deps,
      running: () => [...this.#slots].flatMap(({ running }) => running ?? []),
      onAnswer: (cancel, sentAtMs) => {
        for (const slot of this.#slots) slot.renew(sentAtMs)
        deps.cancel(cancel)
      },
    })
  }

  get count(): number {
    return this.#slots.size
  }

  /** Serves jobs under the attempt's lease until the slot ends. */
  async hold(attempt: Attempt, lease: SlotLease): Promise<AttemptOutcome> {
    const key = keyOf(lease.terms, lease.terms.shape)
    const pool = this.#pools.get(key) ?? new SlotJobQueue(this.#deps.clock)
    const onRecalled = (): void => {
      pool.slots.delete(slot)
      if (pool.slots.size === 0) this.#pools.delete(key)
      pool.dispatch()
    }
    const slot = new Slot(
      { ...this.#deps, reporter: this.#reporter, onRecalled, onIdle: () => pool.dispatch() },
      attempt,
      lease,
    )
    attempt.enter('building')
    this.#slots.add(slot)
    this.#pools.set(key, pool)
    pool.slots.add(slot)
    if (this.#isDraining) this.drain()
    pool.dispatch()
    for (const early of this.#early) if (early.key === key) early.resolve()
    const outcome = await slot.outcome()
    this.#slots.delete(slot)
    return outcome
  }

  /** The sender's slots for this derivation; undefined if it has no lease for it. */
  async poolFor(sender: DirectJobSender, derivation: Derivation): Promise<JobRunner | undefined> {
    const shape = slotKindOf(derivation)
    if (shape === undefined || this.#isDraining) return undefined
    const key = keyOf(sender, shape)
    if (!this.#pools.has(key)) {
      const { promise, resolve } = Promise.withResolvers<void>()
      const early = { key, resolve }
      this.#early.add(early)
      await withTimeoutFallback(this.#deps.clock, promise, {
        limitMs: LEASE_WAIT_MS,
        late: undefined,
      })
      this.#early.delete(early)
    }
    return this.#pools.get(key)
  }

  /** Ends the sender's slots. Resolves when their finished jobs are reported. */
  async release(sender: DirectJobSender): Promise<void> {
    const slots = [...this.#slots].filter(({ terms }) => keyOf(terms) === keyOf(sender))
    for (const slot of slots) slot.recall('the client released the slot')
    if (slots.length > 0) this.#reporter.flush()
    await Promise.all(slots.map(({ reported }) => reported))
  }

  /** Winds down slots whose leases have expired, and slots beyond `cpus`: idle ones first, then the newest. */
  trim(cpus: number): void {
    const open = [...this.#slots].filter((slot) => slot.checkLease())
    let left = cpus
    for (const slot of open.toSorted((a, b) => Number(a.isIdle) - Number(b.isIdle))) {
      left -= slot.attempt.cpus
      if (left < 0) slot.recall('the node offers fewer CPUs')
    }
  }

  /** Winds down all slots, including any leased later: each ends after its current job. */
  drain(): void {
    this.#isDraining = true
    for (const slot of this.#slots) slot.recall('the node is stopping')
  }

  [Symbol.dispose](): void {
    this.#reporter[Symbol.dispose]()
  }
}
