/** How steps fail and requests end, and how many ended requests are kept. */
import type { Failure } from '../../wire/api/api.ts'
import type { Ledger } from '../state/ledger.ts'
import type { Stores } from '../nodes/stores.ts'
import type { Request, Step } from '../state/model.ts'

/** Finished requests, and the weight of their steps, that are kept for `mesh jobs`; the oldest request goes first. */
const FINISHED_REQUESTS_MAX = 10_000
export const FINISHED_STEPS_MAX = 10_000
/** The same for requests in parts. They are counted apart, so that builds push no other request out of the history. */
export const FINISHED_IN_PARTS_MAX = 1_000
const FINISHED_STEPS_IN_PARTS_MAX = 40_000

export class Requests {
  readonly #ledger: Ledger
  readonly #stores: Stores

  constructor(ledger: Ledger, stores: Stores) {
    this.#ledger = ledger
    this.#stores = stores
  }

  close(request: Request, state: 'done' | 'failed' | 'cancelled'): void {
    const isOpen = request.inParts?.isOpen === true
    // The client of an open request has taken each output, and no copies are made.
    const replicas = state === 'done' && !isOpen ? this.#stores.fewestCopiesOf(request) : undefined
    const report = isOpen ? request.inParts?.report : undefined
    this.#ledger.fact({
      type: 'closed',
      request: request.wire.id,
      state,
      rootBytes: Math.max(0, this.#ledger.moment.ownBlobBytes - request.rootBytesBefore),
      ...(replicas === undefined ? {} : { replicas }),
      ...(report === undefined ? {} : { report }),
      atWall: this.#ledger.moment.wallMs,
    })
    this.#evict(request)
  }

  /** Forgets finished requests of the same kind as `last` beyond the limits, but never `last` itself. */
  #evict(last: Request): void {
    const history = this.#ledger.state.historyOf(last)
    const [countMax, weightMax] =
      last.inParts === undefined
        ? [FINISHED_REQUESTS_MAX, FINISHED_STEPS_MAX]
        : [FINISHED_IN_PARTS_MAX, FINISHED_STEPS_IN_PARTS_MAX]
    for (const request of history.requests) {
      const { size } = history.requests
      if (size <= 1 || (size <= countMax && history.weight <= weightMax)) return
      this.#ledger.fact({ type: 'evicted', request: request.wire.id })
    }
  }

  fail(step: Step, reason: Failure): void {
    if (step.phase !== 'open' && step.phase !== 'blocked') return
    this.#ledger.fact({
      type: 'failed',
      request: step.request.wire.id,
      derivation: step.derivation.name,
      failure: reason,
    })
  }
}
