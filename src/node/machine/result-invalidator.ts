/**
 * Invalidates the results that this node built while a blob in its store may have been corrupt, both locally and at the
 * coordinator. Inputs are not recorded per result, so all results of that period, usually a day, are invalidated and
 * rebuilt on demand.
 */
import type { Logger } from 'pino'
import { sleep, type Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import type { ActionCache } from '../../store/results/action-cache.ts'
import { InvalidationResponse, type Invalidation } from '../../wire/jobs/invalidation.ts'
import { callRoute, type AskJson } from '../../wire/routes/route-call.ts'

/** Retry delay for an unreachable coordinator. Retries continue until the process exits. */
const AGAIN_MS = 60_000

export interface ResultInvalidatorDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly actions: Pick<ActionCache, 'withdraw'>
  /** The name of this node in action results. */
  readonly name: string
  /** Sends a request to the coordinator. Undefined on a root, and on a node without a worker. */
  readonly askOwner: AskJson | undefined
}

export class ResultInvalidator implements Disposable {
  readonly #deps: ResultInvalidatorDeps
  readonly #lifetime = new AbortController()
  /** The time span whose results were invalidated locally, until the coordinator has been told. */
  #untold: Invalidation | undefined
  #isTelling = false

  constructor(deps: ResultInvalidatorDeps) {
    this.#deps = deps
  }

  /** Invalidates the period's results locally, then notifies the coordinator in the background. */
  async take(doubt: Invalidation): Promise<void> {
    const { actions, name, log, askOwner } = this.#deps
    const forgotten = await actions.withdraw(name, doubt)
    log.warn({ ...doubt, forgotten }, 'results that may come from a damaged blob were forgotten')
    if (askOwner === undefined) return
    this.#untold = this.#untold === undefined ? doubt : span(this.#untold, doubt)
    if (!this.#isTelling) void this.#tellOwner(askOwner)
  }

  /** Reports pending invalidations to the coordinator, with retries. Never rejects. */
  async #tellOwner(askOwner: NonNullable<ResultInvalidatorDeps['askOwner']>): Promise<void> {
    const { clock, log } = this.#deps
    const { signal } = this.#lifetime
    this.#isTelling = true
    while (this.#untold !== undefined && !signal.aborted) {
      const doubt = this.#untold
      try {
        const { forgotten } = await callRoute(askOwner, 'POST /api/doubts', InvalidationResponse, {
          body: doubt,
        })
        log.warn({ ...doubt, forgotten }, 'the coordinator invalidated results that may be wrong')
        if (this.#untold === doubt) this.#untold = undefined
      } catch (error) {
        log.warn({ err: error, ...doubt }, 'the coordinator was not told that results may be wrong')
        // The coordinator is too old to support this request.
        if (error instanceof MeshError && error.code === 'MESH0601') break
        await sleep(clock, AGAIN_MS, signal).catch(() => undefined)
      }
    }
    this.#isTelling = false
  }

  [Symbol.dispose](): void {
    this.#lifetime.abort(new MeshError('MESH0108', 'the node is stopping'))
  }
}

const span = (a: Invalidation, b: Invalidation): Invalidation => ({
  sinceWallMs: Math.min(a.sinceWallMs, b.sinceWallMs),
  untilWallMs: Math.max(a.untilWallMs, b.untilWallMs),
})
