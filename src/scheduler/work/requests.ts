/** Fails steps, closes requests, and limits the history of finished requests. */
import type { Failure } from '../../wire/api/api.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { StoreNodes } from '../nodes/stores.ts'
import type { Request, Step } from '../state/model.ts'
import {
  FINISHED_STEPS_MAX,
  historyKindOf,
  type HistoryKind,
  type HistoryLimits,
} from '../state/request-history.ts'
import type { FarmMeter } from '../nodes/farm-meter.ts'
import { utilizationOf } from './request-utilization.ts'

export const FINISHED_OPEN_REQUESTS_MAX = 1_000
const FINISHED_BUILDS_MAX = 4_000
const FINISHED_STEPS_IN_PARTS_MAX = 40_000
/** Open and large requests have limits of their own, so that they do not evict other requests. */
const HISTORY_LIMITS = {
  whole: { countOfOwnerMax: 10_000, countMax: 10_000, weightMax: FINISHED_STEPS_MAX },
  large: { countOfOwnerMax: 10, countMax: 20, weightMax: 100_000 },
  inParts: {
    countOfOwnerMax: FINISHED_OPEN_REQUESTS_MAX,
    countMax: FINISHED_BUILDS_MAX,
    weightMax: FINISHED_STEPS_IN_PARTS_MAX,
  },
} satisfies Record<HistoryKind, HistoryLimits>

export class RequestFinisher {
  readonly #context: SchedulerContext
  readonly #stores: StoreNodes
  readonly #farmMeter: FarmMeter

  constructor(context: SchedulerContext, stores: StoreNodes, farmMeter: FarmMeter) {
    this.#farmMeter = farmMeter
    this.#context = context
    this.#stores = stores
  }

  close(request: Request, state: 'done' | 'failed' | 'cancelled', by?: string): void {
    const isOpen = request.inParts?.isOpen === true
    // Outputs of open requests are not replicated, since the client has already downloaded them.
    const replicas = state === 'done' && !isOpen ? this.#stores.fewestCopiesOf(request) : undefined
    const report = isOpen ? request.inParts?.report : undefined
    const utilization =
      state === 'done' ? utilizationOf(request, this.#farmMeter.read()) : undefined
    // The time before a retry is no part of the next utilization, so a retried request has none.
    request.farmBefore = undefined
    this.#context.fact({
      type: 'closed',
      request: request.wire.id,
      state,
      ...(by === undefined ? {} : { by }),
      rootBytes: Math.max(0, this.#context.eventTime.ownBlobBytes - request.rootBytesBefore),
      ...(replicas === undefined ? {} : { replicas }),
      ...(report === undefined ? {} : { report }),
      ...(utilization === undefined ? {} : { utilization }),
      atWall: this.#context.eventTime.wallMs,
    })
    this.#evict(request)
  }

  /** Evicts finished requests of the same kind as `last` down to the limits, but never `last` itself. */
  #evict(last: Request): void {
    const history = this.#context.state.historyOf(last)
    const limits = HISTORY_LIMITS[historyKindOf(last)]
    for (;;) {
      const request = history.nextToEvict(last, limits)
      if (request === undefined) return
      this.#context.fact({ type: 'evicted', request: request.wire.id })
    }
  }

  /** Evicts finished large requests, oldest first, while they take memory that the unfinished ones may use. */
  makeRoom(): void {
    const { state, weightMax } = this.#context
    let weight = state.active.values().reduce((sum, one) => sum + one.weight, state.finishedWeight)
    for (const request of state.finished) {
      if (weight <= weightMax) return
      if (historyKindOf(request) !== 'large') continue
      weight -= request.weight
      this.#context.fact({ type: 'evicted', request: request.wire.id })
    }
  }

  fail(step: Step, reason: Failure): void {
    if (step.phase !== 'open' && step.phase !== 'blocked') return
    this.#context.fact({
      type: 'failed',
      request: step.request.wire.id,
      derivation: step.derivation.name,
      failure: reason,
    })
  }
}
