/** Batches jobs into the parts of a request. Jobs that arrive while a part is in flight go into the next one. */
import type { Clock, Timer } from '../base/clock.ts'
import type { Job } from './port.ts'

const PART_JOBS_MAX = 256
/** Maximum total length of the arguments in a part, unless it has only one job. */
const PART_CHARS_MAX = 1024 * 1024
/** Batching delay while the workers are busy. The root's cost per part is far higher than its cost per job. */
const PART_MS = 500

interface PartSenderDeps<T> {
  readonly clock: Clock
  /** Submits one batch of jobs. Never rejects. */
  readonly send: (part: readonly T[]) => Promise<void>
  /** Whether this many unsent jobs can wait without leaving a worker idle. */
  readonly mayGather: (unsentCount: number) => boolean
}

export class PartSender<T extends { readonly job: Job }> {
  readonly #deps: PartSenderDeps<T>
  #unsent = new Set<T>()
  #sending: Promise<void> | undefined
  #timer: Timer | undefined

  constructor(deps: PartSenderDeps<T>) {
    this.#deps = deps
  }

  add(one: T): void {
    this.#unsent.add(one)
    queueMicrotask(() => this.sendMore())
  }

  /** Requeues jobs from the batch in flight, at the front of the queue. */
  putBack(some: readonly T[]): void {
    this.#unsent = new Set([...some, ...this.#unsent])
  }

  /** Removes an unsent job. Returns false if it was already sent. */
  remove(one: T): boolean {
    return this.#unsent.delete(one)
  }

  clear(): void {
    this.#unsent.clear()
  }

  /** Sends queued jobs if they can no longer be delayed. Call when `mayGather` may have become false. */
  sendMore(): void {
    const { clock, mayGather } = this.#deps
    const { size } = this.#unsent
    if (size > 0 && size < PART_JOBS_MAX && mayGather(size))
      this.#timer ??= clock.setTimer(PART_MS, () => this.#sendNow())
    else this.#sendNow()
  }

  get isIdle(): boolean {
    return this.#unsent.size === 0 && this.#sending === undefined
  }

  /** Resolves when all jobs are sent and their parts are answered. */
  async flush(): Promise<void> {
    for (this.#sendNow(); this.#sending; this.#sendNow()) await this.#sending
  }

  #sendNow(): void {
    this.#timer?.cancel()
    this.#timer = undefined
    if (this.#unsent.size === 0) return
    this.#sending ??= this.#deps.send(this.#nextPart()).finally(() => {
      this.#sending = undefined
      this.sendMore()
    })
  }

  #nextPart(): T[] {
    const part: T[] = []
    let chars = 0
    for (const one of this.#unsent.values().take(PART_JOBS_MAX)) {
      for (const word of one.job.derivation.args) chars += word.length
      if (part.length > 0 && chars > PART_CHARS_MAX) break
      part.push(one)
      this.#unsent.delete(one)
    }
    return part
  }
}
