/**
 * Benchmarks one CPU of this machine relative to the reference machine: a fixed mix of integer, floating point and
 * memory work for 0.1 s in its own thread. It is a first estimate, which the scheduler refines from real job durations.
 */
import { extname, join } from 'node:path'
import { Worker } from 'node:worker_threads'
import { sleep, type Clock } from '../../base/clock.ts'
import { lazyResource } from '../../base/lazy-resource.ts'

/** Work units that the reference machine completes per measurement. Must not change between mesh versions. */
const REFERENCE_PIECES = 500

/** The pauses before the further measurements. A machine is often busy just after it has started. */
const PAUSES_MS = [10_000, 30_000, 90_000, 270_000, 810_000]

/** The best of several measurements. Other load can halve one, also that of another guest on the same core. */
export class CpuSpeed {
  readonly #measure: () => Promise<void>
  readonly #first: () => Promise<void>
  #best: number | undefined

  constructor(measure: () => Promise<number>) {
    this.#measure = async (): Promise<void> => {
      const speed = await measure()
      this.#best = Math.max(this.#best ?? 0, speed)
    }
    this.#first = lazyResource(this.#measure).get
  }

  /** Undefined until it is measured. */
  get best(): number | undefined {
    return this.#best
  }

  /** All callers share the first measurement. */
  measureFirst(): Promise<void> {
    return this.#first()
  }

  /** Rejects if the signal aborts. */
  async refine(clock: Clock, signal: AbortSignal): Promise<void> {
    for (const pauseMs of PAUSES_MS) {
      await sleep(clock, pauseMs, signal)
      await this.#measure()
    }
  }
}

export const CPU_SPEED: CpuSpeed = new CpuSpeed(measureCpuSpeed)

/** Returns the relative CPU speed. Rejects if the benchmark thread cannot start. */
export async function measureCpuSpeed(): Promise<number> {
  const program = join(import.meta.dirname, `speed-thread${extname(import.meta.filename)}`)
  const worker = new Worker(program, { name: 'speed', execArgv: [] })
  worker.unref()
  const pieces = await new Promise<number>((resolve, reject) => {
    worker.once('message', (count: unknown) => {
      if (typeof count === 'number' && count > 0) resolve(count)
    })
    worker.once('error', reject)
    worker.once('exit', () => reject(new Error('the thread that measures the speed told nothing')))
  })
  return pieces / REFERENCE_PIECES
}
