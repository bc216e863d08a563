/** Bounds the compiles that run on this machine, for all builds of one process. */
import { readFileSync } from 'node:fs'
import { availableParallelism } from 'node:os'

export class LocalCompileLimiter {
  readonly #total: number
  readonly #runnable: () => number
  readonly #waiting = new Set<() => void>()
  #used = 0

  constructor({ total = availableParallelism(), runnable = otherRunnableThreads } = {}) {
    this.#total = total
    this.#runnable = runnable
  }

  /** Waits for a CPU, for a compile that must run locally. */
  async acquire(signal?: AbortSignal): Promise<Disposable> {
    signal?.throwIfAborted()
    if (this.#used < this.#total) return this.#take()
    const { promise, resolve, reject } = Promise.withResolvers<Disposable>()
    const leave = (): void => {
      this.#waiting.delete(turn)
      reject(signal?.reason)
    }
    const turn = (): void => {
      signal?.removeEventListener('abort', leave)
      resolve(this.#take())
    }
    this.#waiting.add(turn)
    signal?.addEventListener('abort', leave, { once: true })
    return await promise
  }

  /** Takes a CPU only if the machine has an idle one, for a compile that could also run on the mesh. */
  acquireIdle(usedMax: number): Disposable | undefined {
    const isIdle = this.#used < usedMax && this.#runnable() < this.#total
    return isIdle ? this.acquireFree(usedMax) : undefined
  }

  /** Takes a CPU that no other compile uses, regardless of load, for a compile that the mesh cannot run soon. */
  acquireFree(usedMax: number): Disposable | undefined {
    return this.#used < Math.min(usedMax, this.#total) ? this.#take() : undefined
  }

  #take(): Disposable {
    this.#used += 1
    let isReleased = false
    return {
      [Symbol.dispose]: () => {
        if (isReleased) return
        isReleased = true
        this.#used -= 1
        const [turn] = this.#waiting
        if (turn === undefined) return
        this.#waiting.delete(turn)
        turn()
      },
    }
  }
}

/** Returns the number of runnable threads other than this one, from /proc/loadavg. */
const otherRunnableThreads = (): number =>
  Number.parseInt(readFileSync('/proc/loadavg', 'latin1').split(' ')[3] ?? '', 10) - 1
