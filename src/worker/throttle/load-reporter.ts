/** Computes a worker's load, and decides which changes the scheduler must hear of before the next heartbeat. Pure. */
import type { WorkerLoad } from '../../wire/work/build-load.ts'
import type { BuildCapacity } from './compiler-plan.ts'
import { buildLoadOf, workerLoadOf } from './job-count.ts'
import type { MeasuredLoad } from './load-meter.ts'

/** A change of a build's wanted CPUs by this factor is reported at once. */
const NEWS_FACTOR = 2

export interface LoadedBuild {
  readonly lease: { readonly memoryBytes: number }
  readonly load: MeasuredLoad | undefined
  readonly fixedJobs: number | undefined
  readonly hasJobserver: boolean
}

export class WorkerLoadReporter {
  #capacity: BuildCapacity | undefined
  #exhausted: WorkerLoad['exhausted']
  readonly #wanted = new WeakMap<LoadedBuild, number>()

  /** Returns whether the capacity has changed. */
  setCapacity({ cpus, memoryBytes }: BuildCapacity): boolean {
    if (this.#capacity?.cpus === cpus && this.#capacity.memoryBytes === memoryBytes) return false
    this.#capacity = { cpus, memoryBytes }
    return true
  }

  of(builds: Iterable<LoadedBuild>): WorkerLoad | undefined {
    const measured: { reservedBytes: number; load: MeasuredLoad }[] = []
    for (const { lease, load } of builds)
      if (load !== undefined) measured.push({ reservedBytes: lease.memoryBytes, load })
    return this.#capacity && workerLoadOf(measured, this.#capacity)
  }

  /** Call when `changed`, one of `builds`, has a new load. */
  isNews(builds: Iterable<LoadedBuild>, changed: LoadedBuild): boolean {
    const exhausted = this.of(builds)?.exhausted
    const hasFlipped = exhausted !== this.#exhausted
    this.#exhausted = exhausted
    const wanted = changed.load && buildLoadOf(changed.load, changed).wantedCpus
    if (wanted === undefined) return hasFlipped
    const before = this.#wanted.get(changed) ?? 0
    if (wanted < NEWS_FACTOR * before && before < NEWS_FACTOR * wanted) return hasFlipped
    this.#wanted.set(changed, wanted)
    return true
  }
}
