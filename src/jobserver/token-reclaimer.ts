/**
 * Reclaims the jobserver tokens that builds owe, as their jobs return them, with a few blocking threads.
 *
 * Threads start on demand: most nodes never need one. When more builds owe tokens than there are threads, a thread is
 * woken after a while by a token written to its FIFO, which counts as placed, and moves to another build.
 */
import { extname, join } from 'node:path'
import { Worker } from 'node:worker_threads'
import { sleep, type Clock, type Timer } from '../base/clock.ts'
import { MeshError, messageOf } from '../base/errors.ts'
import {
  STOP_READING_OFFSET,
  TOKENS_OWED_OFFSET,
  FIFO_FD_OFFSET,
  SHARED_MEMORY_BYTES,
  NO_READER_THREAD,
  READER_THREAD_OFFSET,
  RECLAIM_FIFOS_MAX,
  WAKE_COUNTER_INDEX,
  type ReclaimerThreadData,
  type TokensReclaimed,
} from './taker-memory.ts'
import type { TokenFifo } from './token-fifo.ts'

/** Maximum number of token-reclaiming threads (about 5 MiB each). A CPU cut can hit all builds at once. */
const THREADS_MAX = 4
/** How long a thread waits for job tokens on one build's FIFO before it moves on to another waiting build. */
const TURN_MS = 300
/** Polling interval while waiting for a thread to stop reading a jobserver FIFO. */
const LEAVE_MS = 2

export interface TokenReclaimerEvents {
  readonly onTaken: (fifo: TokenFifo, count: number) => void
  /** Called when a token is written to a FIFO to unblock a thread. */
  readonly onPut: (fifo: TokenFifo) => void
  readonly onError: (error: Error) => void
}

export class TokenReclaimer {
  readonly #clock: Clock
  readonly #events: TokenReclaimerEvents
  readonly #memory = new Int32Array(new SharedArrayBuffer(SHARED_MEMORY_BYTES))
  readonly #slots: (TokenFifo | undefined)[] = []
  readonly #threads = new Map<number, Worker>()
  #started = 0
  #turn: Timer | undefined
  /** Index of the FIFO whose reader thread was last asked to move to another build. */
  #lastAway = -1
  /** Unblocks all threads, since a blocked thread would keep the process from exiting. */
  readonly #onExit = (): void => this.#callAll()

  constructor(clock: Clock, events: TokenReclaimerEvents) {
    this.#clock = clock
    this.#events = events
  }

  /** Sets the number of tokens to reclaim from a FIFO. Throws MESH0211 beyond RECLAIM_FIFOS_MAX FIFOs. */
  owe(fifo: TokenFifo, count: number): void {
    const slot = this.#slotOf(fifo, count > 0)
    if (slot === undefined) return
    const before = Atomics.exchange(this.#memory, TOKENS_OWED_OFFSET + slot, count)
    if (count === 0) return
    if (before <= 0) {
      if (this.#threads.size < Math.min(THREADS_MAX, this.#owing().length)) this.#start()
      Atomics.add(this.#memory, WAKE_COUNTER_INDEX, 1)
      Atomics.notify(this.#memory, WAKE_COUNTER_INDEX)
    }
    this.#turn ??= this.#clock.setTimer(TURN_MS, () => this.#nextTurn())
  }

  /** Stops reclaiming job tokens from a FIFO, and resolves once no thread is blocked reading it. */
  async leave(fifo: TokenFifo): Promise<void> {
    const slot = this.#slots.indexOf(fifo)
    if (slot === -1) return
    Atomics.store(this.#memory, TOKENS_OWED_OFFSET + slot, 0)
    while (this.#ownerOf(slot) !== NO_READER_THREAD) {
      fifo.put(1)
      await sleep(this.#clock, LEAVE_MS)
    }
    this.#slots[slot] = undefined
  }

  /** Stops the threads. `leave` must have been called for every FIFO. */
  async close(): Promise<void> {
    this.#turn?.cancel()
    process.off('exit', this.#onExit)
    await Promise.all([...this.#threads.values()].map((thread) => thread.terminate()))
  }

  #slotOf(fifo: TokenFifo, isNeeded: boolean): number | undefined {
    const known = this.#slots.indexOf(fifo)
    if (known !== -1) return known
    if (!isNeeded) return undefined
    const free = this.#slots.indexOf(undefined)
    const slot = free === -1 ? this.#slots.length : free
    if (slot >= RECLAIM_FIFOS_MAX)
      throw new MeshError(
        'MESH0211',
        `tokens of more than ${RECLAIM_FIFOS_MAX} builds cannot be collected`,
      )
    this.#slots[slot] = fifo
    Atomics.store(this.#memory, FIFO_FD_OFFSET + slot, fifo.waitingFd)
    Atomics.store(this.#memory, STOP_READING_OFFSET + slot, 0)
    return slot
  }

  #owing(): number[] {
    return this.#slots.flatMap((fifo, slot) =>
      fifo !== undefined && Atomics.load(this.#memory, TOKENS_OWED_OFFSET + slot) > 0 ? [slot] : [],
    )
  }

  #ownerOf(slot: number): number {
    return Atomics.load(this.#memory, READER_THREAD_OFFSET + slot)
  }

  #start(): void {
    const number = ++this.#started
    const workerData: ReclaimerThreadData = { shared: this.#memory.buffer, thread: number }
    // Use this file's extension, which differs between a checkout and dist/.
    const program = join(import.meta.dirname, `taker-thread${extname(import.meta.filename)}`)
    // Do not inherit execArgv, which may hold test runner options.
    const thread = new Worker(program, { name: 'tokens', workerData, execArgv: [], env: {} })
    thread.unref()
    thread.on('message', ({ slot, count }: TokensReclaimed) => {
      const fifo = this.#slots[slot]
      if (fifo !== undefined) this.#events.onTaken(fifo, count)
    })
    thread.on('error', (error) => this.#failed(number, error))
    if (this.#threads.size === 0) process.on('exit', this.#onExit)
    this.#threads.set(number, thread)
  }

  #failed(number: number, error: unknown): void {
    this.#threads.delete(number)
    for (const slot of this.#slots.keys())
      Atomics.compareExchange(this.#memory, READER_THREAD_OFFSET + slot, number, NO_READER_THREAD)
    this.#events.onError(
      new MeshError('MESH0505', `a thread that takes tokens failed: ${messageOf(error)}`, {
        cause: error,
      }),
    )
  }

  #nextTurn(): void {
    this.#turn = undefined
    const owing = this.#owing()
    if (owing.length === 0) return
    this.#turn = this.#clock.setTimer(TURN_MS, () => this.#nextTurn())
    if (owing.every((slot) => this.#ownerOf(slot) !== NO_READER_THREAD)) return
    // Take a reader thread off one FIFO in turn, so that builds that never return job tokens cannot occupy all threads.
    const waiting = [...this.#slots.keys()].filter(
      (slot) => this.#ownerOf(slot) !== NO_READER_THREAD,
    )
    const slot = waiting.find((at) => at > this.#lastAway) ?? waiting[0]
    const fifo = slot === undefined ? undefined : this.#slots[slot]
    if (slot === undefined || fifo === undefined) return
    this.#lastAway = slot
    Atomics.store(this.#memory, STOP_READING_OFFSET + slot, 1)
    this.#events.onPut(fifo)
    fifo.put(1)
  }

  #callAll(): void {
    for (const [slot, fifo] of this.#slots.entries()) {
      if (fifo === undefined) continue
      Atomics.store(this.#memory, TOKENS_OWED_OFFSET + slot, 0)
      // Write enough tokens to wake every thread blocked on the FIFO, even if the build's processes read some first.
      fifo.put(16)
    }
  }
}
