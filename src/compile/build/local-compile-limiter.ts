/** Bounds the compiles and links that run on this machine, for all builds of one process, or all processes of one build. */
import { availableParallelism, freemem, totalmem } from 'node:os'
import { systemClock, type Timer } from '../../base/clock.ts'
import { cpuQuotas } from '../../io/fs/cgroup-limits.ts'
import type { CpuSlots } from './cpu-slots.ts'
import { IdleCpus } from './idle-cpus.ts'

/** The memory that a compile or link is assumed to need. */
const JOB_BYTES = 512 * 1024 ** 2
/** Another process raises no event when it frees a CPU. */
const POLL_MS = 50

/** The number of compiles that this machine's CPUs and memory allow. */
export function localCapacity(): number {
  const bytes = Math.min(totalmem(), process.constrainedMemory() || Infinity)
  const cpus = Math.min(availableParallelism(), ...cpuQuotas('/').map((quota) => quota.cpus))
  return Math.max(1, Math.floor(Math.min(cpus, bytes / JOB_BYTES)))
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
  #slots: Pick<CpuSlots, 'tryTake'> | undefined
  /** The slot by which there was room. It is kept for a `take` in the same turn. */
  #reserved: Disposable | undefined
  #poll: Timer | undefined

  constructor({
    total = localCapacity(),
    idle = new IdleCpus(systemClock()),
    freeBytes = freemem,
  }: Partial<Options> = {}) {
    this.#total = total
    this.#idle = idle
    this.#freeBytes = freeBytes
  }

  /** Counts the compiles of the build's other processes too. */
  shareWith(slots: Pick<CpuSlots, 'tryTake'>): void {
    this.#slots = slots
  }

  #reserve(slotsMax = this.#total): boolean {
    if (this.#used > 0 && (this.#used >= this.#total || !this.hasMemory())) return false
    if (this.#slots === undefined || this.#reserved !== undefined) return true
    this.#reserved = this.#slots.tryTake(this.hasMemory() ? Math.min(slotsMax, this.#total) : 1)
    queueMicrotask(() => {
      this.#reserved?.[Symbol.dispose]()
      this.#reserved = undefined
    })
    return this.#reserved !== undefined
  }

  #serveWaiting(): void {
    this.#poll?.cancel()
    for (const turn of this.#waiting) {
      if (!this.#reserve()) break
      this.#waiting.delete(turn)
      turn()
    }
    if (this.#slots !== undefined && this.#waiting.size > 0)
      this.#poll = systemClock().setTimer(POLL_MS, () => this.#serveWaiting())
  }

  /** Waits for a CPU, for a compile that must run locally. */
  async acquire(signal?: AbortSignal): Promise<Disposable> {
    signal?.throwIfAborted()
    if (this.#reserve()) return this.take()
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
    if (this.#slots !== undefined) this.#serveWaiting()
    return await promise
  }

  /** Whether fewer than `usedMax` CPUs are taken, and another compile fits, regardless of load. */
  hasRoom(usedMax: number): boolean {
    return this.#used < usedMax && this.#reserve(usedMax)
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
    const slot = this.#reserved ?? this.#slots?.tryTake(this.#total)
    this.#reserved = undefined
    let isReleased = false
    return {
      [Symbol.dispose]: () => {
        if (isReleased) return
        isReleased = true
        this.#used -= 1
        this.#idle.forget()
        slot?.[Symbol.dispose]()
        this.#serveWaiting()
      },
    }
  }
}
