/**
 * Invalidates the results that this node built while a blob in its store may have been corrupt, both locally and at the
 * coordinator. Inputs are not recorded per result, so all results of that period, usually a day, are invalidated and
 * rebuilt on demand.
 */
import type { Logger } from 'pino'
import {
  isPeerUnavailable,
  type BackgroundTask,
  type BackgroundTasks,
} from '../../base/background-tasks.ts'
import type { ActionCache } from '../../store/results/action-cache.ts'
import { InvalidationResponse, type Invalidation } from '../../wire/jobs/invalidation.ts'
import { callRoute, type AskJson } from '../../wire/routes/route-call.ts'

export interface ResultInvalidatorDeps {
  readonly log: Logger
  readonly tasks: BackgroundTasks
  readonly actions: Pick<ActionCache, 'withdraw'>
  /** The name of this node in action results. */
  readonly name: string
  /** Sends a request to the coordinator. Undefined on a root, and on a node without a worker. */
  readonly askOwner: AskJson | undefined
}

export class ResultInvalidator implements Disposable {
  readonly #deps: ResultInvalidatorDeps
  readonly #task: BackgroundTask
  /** The time span whose results were invalidated locally, until the coordinator has been told. */
  #untold: Invalidation | undefined

  constructor(deps: ResultInvalidatorDeps) {
    this.#deps = deps
    this.#task = deps.tasks.start('result-invalidation', () => this.#tellOwner(), {
      afterMs: Infinity,
      isExpected: isPeerUnavailable,
    })
  }

  /** Invalidates the period's results locally, then notifies the coordinator in the background. */
  async invalidate(period: Invalidation): Promise<void> {
    const { actions, name, log, askOwner } = this.#deps
    const forgotten = await actions.withdraw(name, period)
    log.warn({ ...period, forgotten }, 'results that may come from a damaged blob were forgotten')
    if (askOwner === undefined) return
    this.#untold = this.#untold === undefined ? period : span(this.#untold, period)
    this.#task.wake()
  }

  async #tellOwner(): Promise<void> {
    const { log, askOwner } = this.#deps
    const period = this.#untold
    if (period === undefined || askOwner === undefined) return
    const { forgotten } = await callRoute(askOwner, 'POST /api/doubts', InvalidationResponse, {
      body: period,
    })
    log.warn({ ...period, forgotten }, 'the coordinator invalidated results that may be wrong')
    if (this.#untold === period) this.#untold = undefined
  }

  [Symbol.dispose](): void {
    this.#task.stop()
  }
}

const span = (a: Invalidation, b: Invalidation): Invalidation => ({
  sinceWallMs: Math.min(a.sinceWallMs, b.sinceWallMs),
  untilWallMs: Math.max(a.untilWallMs, b.untilWallMs),
})
