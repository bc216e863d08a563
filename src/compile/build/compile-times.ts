/** Predicts how long a compile takes here and on the mesh, from the record of its object and from averages. */
import type { CompileEstimate } from '../../jobs/compile-scheduler.ts'
import { sha256 } from '../../wire/core/digest.ts'
import type { LocalCache } from '../job/local-cache.ts'

const AVERAGES = sha256('averages')
/** Weight of a new sample in the moving averages of compile times. */
const WEIGHT = 0.25
/** Caps a timing sample at this multiple of the average, so that a one-off compiler upload barely skews estimates. */
const OUTLIER = 4
/** The headers of a source take about as long as this much of its own text. */
const HEADER_BYTES = 16 * 1024

export interface CompileTimeHistory {
  /** The last run times of the object, in ms. */
  readonly times: { local?: number | undefined; worker?: number | undefined }
  readonly sourceBytes?: number | undefined
  readonly costFactor?: number | undefined
}

const averaged = (average: number, sample: number): number =>
  average + WEIGHT * (Math.min(sample, average * OUTLIER) - average)

export class CompileTimeEstimator {
  /** The latency that compiling remotely adds when a worker is idle. */
  overheadMs: number
  readonly #cache: Pick<LocalCache, 'get' | 'set'>
  #typicalMs: number
  /** Ratio of the run time on a worker to the local run time. */
  #ratio: number
  #hasChanged = false
  /** The sizes and the workers' times of this build's compiles, after one typical compile. */
  readonly #sized: { bytes: number; ms: number }

  constructor(cache: Pick<LocalCache, 'get' | 'set'>) {
    this.#cache = cache
    const saved = cache.get('time', AVERAGES)?.toString().split(' ').map(Number) ?? []
    const [overheadMs = 100, typicalMs = 500, ratio = 1] = saved.every((n) => n > 0) ? saved : []
    this.overheadMs = overheadMs
    this.#typicalMs = typicalMs
    this.#ratio = ratio
    this.#sized = { bytes: 2 * HEADER_BYTES, ms: typicalMs * ratio }
  }

  /** An object without a record is judged by the size of its source. */
  of({
    times: { local, worker },
    sourceBytes = HEADER_BYTES,
    costFactor = 1,
  }: CompileTimeHistory): CompileEstimate {
    const bySize = (costFactor * (sourceBytes + HEADER_BYTES) * this.#sized.ms) / this.#sized.bytes
    const workerMs = worker ?? (local === undefined ? bySize : local * this.#ratio)
    const isMeasured = (local ?? worker) !== undefined
    return { localMs: local ?? workerMs / this.#ratio, workerMs, isMeasured }
  }

  add(object: CompileTimeHistory, where: 'local' | 'worker', ms: number): void {
    const { times, sourceBytes = HEADER_BYTES, costFactor = 1 } = object
    const sample = (times[where] = Math.max(1, Math.round(ms)))
    if (times.local !== undefined && times.worker !== undefined)
      this.#ratio = averaged(this.#ratio, times.worker / times.local)
    const localMs = (where === 'local' ? sample : sample / this.#ratio) / costFactor
    this.#typicalMs = averaged(this.#typicalMs, localMs)
    this.#sized.bytes += sourceBytes + HEADER_BYTES
    this.#sized.ms += localMs * this.#ratio
    this.#hasChanged = true
  }

  addOverhead(ms: number): void {
    this.overheadMs = averaged(this.overheadMs, Math.max(1, ms))
    this.#hasChanged = true
  }

  /** Stores the averages for later builds. */
  save(): void {
    const text = [this.overheadMs, this.#typicalMs, this.#ratio].join(' ')
    if (this.#hasChanged) this.#cache.set('time', AVERAGES, Buffer.from(text))
  }
}
