/** A FIFO counting semaphore, for bytes or any other unit. Each key has the whole capacity, and its own queue. */

interface Lane {
  free: number
  readonly waiting: { readonly count: number; readonly enter: () => void }[]
}

export class WeightedSemaphore {
  readonly #capacity: number
  /** A key other than the default has a lane only while it is in use. */
  readonly #lanes = new Map<string, Lane>()

  constructor(options: { readonly bytesMax: number }) {
    this.#capacity = options.bytesMax
  }

  /** Acquires the full amount without waiting, or returns false. */
  tryAcquire(count: number, key = ''): boolean {
    const lane = this.#laneOf(key)
    if (lane.waiting.length > 0 || count > lane.free) return false
    lane.free -= count
    return true
  }

  /** Waits for capacity; rejects with the signal's reason. Calling this while holding capacity can deadlock. */
  async acquire(count: number, signal: AbortSignal | undefined, key = ''): Promise<void> {
    signal?.throwIfAborted()
    if (this.tryAcquire(count, key)) return
    const { waiting } = this.#laneOf(key)
    await new Promise<void>((resolve, reject) => {
      const enter = (): void => {
        signal?.removeEventListener('abort', onAbort)
        resolve()
      }
      const entry = { count, enter }
      const onAbort = (): void => {
        waiting.splice(waiting.indexOf(entry), 1)
        this.release(0, key)
        reject(signal?.reason)
      }
      signal?.addEventListener('abort', onAbort, { once: true })
      waiting.push(entry)
    })
  }

  release(count: number, key = ''): void {
    const lane = this.#laneOf(key)
    const { waiting } = lane
    lane.free += count
    for (let first = waiting[0]; first && first.count <= lane.free; first = waiting[0]) {
      waiting.shift()
      lane.free -= first.count
      first.enter()
    }
    if (key !== '' && lane.free === this.#capacity && waiting.length === 0) this.#lanes.delete(key)
  }

  /** Runs `task` with one unit, unless `signal` has aborted by then. Adds no listener to it, so thousands may wait. */
  async run<T>(key: string, task: () => Promise<T>, signal: AbortSignal): Promise<T> {
    if (!this.tryAcquire(1, key)) await this.acquire(1, undefined, key)
    try {
      signal.throwIfAborted()
      return await task()
    } finally {
      this.release(1, key)
    }
  }

  #laneOf(key: string): Lane {
    const lane = this.#lanes.getOrInsertComputed(key, () => ({ free: this.#capacity, waiting: [] }))
    return lane
  }
}
