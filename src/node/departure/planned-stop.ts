/** Sequences a planned stop: one hand-over while running builds finish, and another for their outputs. */
import { deadline, type Clock } from '../../base/clock.ts'
import type { LocalWorkerLink } from '../machine/local-worker-link.ts'
import type { HandOver } from './hand-over.ts'

/** Maximum wait for an offline root to accept results. Bounded: the root may need this machine's resources to start. */
const ROOT_AWAY_MS_MAX = 300_000
/** Time that a hand-over waits for a root to fail over or restart. Short, since the whole mesh may be stopping. */
const FAIL_OVER_MS = 10_000
/** Time limit for handing over the last outputs, after the deadline or a second signal. */
const LAST_PASS_MS = 2_000

interface PlannedStopDeps {
  readonly clock: Clock
  readonly localWorker: LocalWorkerLink
  readonly handOver: Pick<HandOver, 'leave' | 'report'>
  readonly running: () => number
  /** Whether the node is a worker without the store role. */
  readonly isPlainWorker: boolean
  /** Returns whether to wait for an offline root: another root may take over, or this node will not return. */
  readonly awaitsRoot: () => boolean
}

export class PlannedStop {
  readonly #deps: PlannedStopDeps
  readonly #hurry = new AbortController()
  #leaving: Promise<void> = Promise.resolve()
  #hasLastOutputs = false

  constructor(deps: PlannedStopDeps) {
    this.#deps = deps
  }

  async drain(limit: AbortSignal): Promise<void> {
    const { clock, localWorker, running, isPlainWorker, awaitsRoot } = this.#deps
    const signal = AbortSignal.any([limit, this.#hurry.signal])
    await Promise.all([localWorker.drain(), running() > 0 && this.#leave(0, signal)])
    if (isPlainWorker) {
      using away = deadline(clock, ROOT_AWAY_MS_MAX, () => new Error('the root is offline'), signal)
      await localWorker.untilTaken(away.signal)
    }
    if (signal.aborted) return
    await this.#leave(awaitsRoot() ? FAIL_OVER_MS : 0, signal)
    this.#hasLastOutputs = !signal.aborted
  }

  /** Stops the builds that still run, and logs the data that stays behind. */
  async finish(): Promise<void> {
    const { clock, localWorker, handOver } = this.#deps
    this.#hurry.abort(new Error('the node stops now'))
    await Promise.all([localWorker.handBack(), this.#leaving.catch(() => undefined)])
    using limit = deadline(clock, LAST_PASS_MS, () => new Error('the time ran out'))
    if (!this.#hasLastOutputs) await this.#leave(0, limit.signal)
    handOver.report()
  }

  #leave(rootWaitMs: number, signal: AbortSignal): Promise<void> {
    this.#leaving = this.#deps.handOver.leave({ rootWaitMs, signal })
    return this.#leaving
  }
}
