/** Predicts how long a compile takes here and on the mesh, from earlier compiles. The times are kept in the local cache. */
import { sha256, type Digest } from '../../wire/core/digest.ts'
import type { LocalCache } from '../job/local-cache.ts'

const AVERAGES = sha256('averages')
/** Weight of a new sample in the moving averages of compile times. */
const WEIGHT = 0.25
/** Caps a timing sample at this multiple of the average, so that a one-off compiler upload barely skews estimates. */
const OUTLIER = 4
/** The headers of a source take about as long as this much of its own text. */
const HEADER_BYTES = 16 * 1024

export interface CompileTimeEstimate {
  readonly localMs: number
  /** The run time on a worker, without transfers and queueing. */
  readonly workerMs: number
  readonly isLocalMeasured: boolean
  readonly isWorkerMeasured: boolean
}

type Store = Pick<LocalCache, 'get' | 'set'>

const sampleOf = (ms: number): number => Math.max(1, Math.round(ms))

const averaged = (average: number, sample: number): number =>
  average + WEIGHT * (Math.min(sample, average * OUTLIER) - average)

export class CompileTimeEstimator {
  readonly #store: Store
  #overheadMs: number
  #typicalMs: number
  /** Ratio of the run time on a worker to the local run time. */
  #ratio: number
  #hasChanged = false
  /** The sizes and the workers' times of this build's compiles, after one typical compile. */
  readonly #sized: { bytes: number; ms: number }

  constructor(store: Store) {
    this.#store = store
    const [overheadMs = 100, typicalMs = 500, ratio = 1] = this.#read(AVERAGES)
    this.#overheadMs = overheadMs
    this.#typicalMs = typicalMs
    this.#ratio = ratio
    this.#sized = { bytes: 2 * HEADER_BYTES, ms: typicalMs * ratio }
  }

  /** The latency that compiling remotely adds when a worker is idle. */
  get overheadMs(): number {
    return this.#overheadMs
  }

  get typicalMs(): number {
    return this.#typicalMs
  }

  of(object: string): CompileTimeEstimate {
    const [local, worker] = this.#read(sha256(object))
    const localMs = local ?? (worker === undefined ? this.#typicalMs : worker / this.#ratio)
    return {
      localMs,
      workerMs: worker ?? localMs * this.#ratio,
      isLocalMeasured: local !== undefined,
      isWorkerMeasured: worker !== undefined,
    }
  }

  /** Estimates a worker's time for a source that has never been compiled here. */
  bySize(sourceBytes = HEADER_BYTES): number {
    return ((sourceBytes + HEADER_BYTES) * this.#sized.ms) / this.#sized.bytes
  }

  addSized(ms: number, sourceBytes = HEADER_BYTES): void {
    this.#sized.bytes += sourceBytes + HEADER_BYTES
    this.#sized.ms += ms
  }

  /** Returns the last measured time of an object, preferably on this machine. */
  measuredMs(object: string): number | undefined {
    const [local, worker] = this.#read(sha256(object))
    return local ?? worker
  }

  /** Stores the time of one object and returns both of its times. Leaves the averages alone, which probes would skew. */
  remember(object: string, where: 'local' | 'worker', ms: number): (number | undefined)[] {
    const key = sha256(object)
    const times = this.#read(key)
    times[where === 'local' ? 0 : 1] = sampleOf(ms)
    this.#write(key, times)
    return times
  }

  add(object: string, where: 'local' | 'worker', ms: number): void {
    const sample = sampleOf(ms)
    const [local, worker] = this.remember(object, where, ms)
    if (local !== undefined && worker !== undefined)
      this.#ratio = averaged(this.#ratio, worker / local)
    this.#typicalMs = averaged(this.#typicalMs, where === 'local' ? sample : sample / this.#ratio)
    this.#hasChanged = true
  }

  addOverhead(ms: number): void {
    this.#overheadMs = averaged(this.#overheadMs, Math.max(1, ms))
    this.#hasChanged = true
  }

  /** Stores the averages for later builds. */
  save(): void {
    if (this.#hasChanged) this.#write(AVERAGES, [this.#overheadMs, this.#typicalMs, this.#ratio])
  }

  #read(key: Digest): (number | undefined)[] {
    const words = this.#store.get('time', key)?.toString().split(' ') ?? []
    return words.map((word) => (Number(word) > 0 ? Number(word) : undefined))
  }

  #write(key: Digest, values: readonly (number | undefined)[]): void {
    this.#store.set('time', key, Buffer.from(values.join(' ')))
  }
}
