/** Bounds the compiles and links that run on this machine, for all builds of one process. */
import { availableParallelism, freemem, totalmem } from 'node:os'
import { systemClock } from '../../base/clock.ts'
import { IdleCpus } from './idle-cpus.ts'

/** The memory that a compile or link is assumed to need. */
const JOB_BYTES = 512 * 1024 ** 2

/** The number of compiles that this machine's CPUs and memory allow. */
export function localCapacity(): number {
  const bytes = Math.min(totalmem(), process.constrainedMemory() || Infinity)
  return Math.max(1, Math.min(availableParallelism(), Math.floor(bytes / JOB_BYTES)))
}

interface Options {
  readonly total: number
  readonly idle: Pick<IdleCpus, 'hasOne' | 'forget'>
  readonly freeBytes: () => number
}

export class LocalCompileLimiter {
  readonly #total: number
  readonly #idle: Options['idle']
  readonly #freeBytes: () => number
  readonly #waiting = new Set<() => void>()
  #used = 0

  constructor({
    total = localCapacity(),
    idle = new IdleCpus(systemClock()),
    freeBytes = freemem,
  }: Partial<Options> = {}) {
    this.#total = total
    this.#idle = idle
    this.#freeBytes = freeBytes
  }

  get #hasRoom(): boolean {
    return this.#used === 0 || (this.#used < this.#total && this.hasMemory())
  }

  /** Waits for a CPU, for a compile that must run locally. */
  async acquire(signal?: AbortSignal): Promise<Disposable> {
    signal?.throwIfAborted()
    if (this.#hasRoom) return this.take()
    const { promise, resolve, reject } = Promise.withResolvers<Disposable>()
    const leave = (): void => {
      this.#waiting.delete(turn)
      reject(signal?.reason)
    }
    const turn = (): void => {
      signal?.removeEventListener('abort', leave)
      resolve(this.take())
    }
    this.#waiting.add(turn)
    signal?.addEventListener('abort', leave, { once: true })
    return await promise
  }

  /** Whether fewer than `usedMax` CPUs are taken, and another compile fits, regardless of load. */
  hasRoom(usedMax: number): boolean {
    return this.#used < usedMax && this.#hasRoom
  }

  hasMemory(): boolean {
    return this.#freeBytes() >= JOB_BYTES
  }

  hasIdleCpu(): boolean {
    return this.#idle.hasOne()
  }

  /** Takes a CPU without waiting. */
  take(): Disposable {
    this.#used += 1
    let isReleased = false
    return {
      [Symbol.dispose]: () => {
        if (isReleased) return
        isReleased = true
        this.#used -= 1
        this.#idle.forget()
        for (const turn of this.#waiting) {
          if (!this.#hasRoom) return
          this.#waiting.delete(turn)
          turn()
        }
      },
    }
  }
}
