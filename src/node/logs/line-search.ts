/**
 * Matches lines against a regular expression in a worker thread, which is terminated on timeout so that catastrophic
 * backtracking cannot block the node.
 */
import { extname, join } from 'node:path'
import { Worker } from 'node:worker_threads'
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'

const SEARCHES_MAX = 4
/** Maximum numbers of queued searches, in total and per reader; more are refused. */
const WAITING_MAX = 32
const WAITING_PER_READER_MAX = 8
/** Timeout for one batch of lines, about 64 KiB of the log. */
const BATCH_MS = 1_000

export interface LineSearch extends AsyncDisposable {
  /** Returns whether each line matches, or undefined on timeout. Calls must not overlap. */
  match(lines: readonly Uint8Array[]): Promise<readonly boolean[] | undefined>
}

interface Waiting {
  readonly reader: string
  readonly begin: () => void
}

export class LineSearchPool {
  readonly #clock: Clock
  /** Name of the user of each running search. */
  readonly #running: string[] = []
  /** Queued searches, oldest first. */
  readonly #waiting: Waiting[] = []

  constructor({ clock }: { readonly clock: Clock }) {
    this.#clock = clock
  }

  /** Waits for a free thread; readers with fewer running searches go first. Throws MESH0211 if the queue is full. */
  async open(
    pattern: { readonly source: string; readonly flags: string },
    reader: string,
  ): Promise<LineSearch> {
    if (this.#running.length >= SEARCHES_MAX) await this.#turn(reader)
    else this.#running.push(reader)
    return new SearchThread(this.#clock, pattern, () => this.#end(reader))
  }

  async #turn(reader: string): Promise<void> {
    const ownCount = this.#waiting.filter((waiting) => waiting.reader === reader).length
    if (this.#waiting.length >= WAITING_MAX || ownCount >= WAITING_PER_READER_MAX)
      throw new MeshError(
        'MESH0211',
        `${SEARCHES_MAX} searches of logs run on this node and ${this.#waiting.length} wait, ${ownCount} of them yours; try again later`,
      )
    await new Promise<void>((resolve) => this.#waiting.push({ reader, begin: resolve }))
  }

  #end(reader: string): void {
    this.#running.splice(this.#running.indexOf(reader), 1)
    const countOf = (waiting: Waiting): number =>
      this.#running.filter((running) => running === waiting.reader).length
    const [next] = this.#waiting.toSorted((a, b) => countOf(a) - countOf(b))
    if (next === undefined) return
    this.#waiting.splice(this.#waiting.indexOf(next), 1)
    this.#running.push(next.reader)
    next.begin()
  }
}

class SearchThread implements LineSearch {
  readonly #clock: Clock
  readonly #worker: Worker
  readonly #free: () => void
  /** Resolves when the thread has started, or with an error that the first `match` throws. */
  readonly #started: Promise<Error | undefined>

  constructor(clock: Clock, workerData: object, free: () => void) {
    this.#clock = clock
    this.#free = free
    const program = join(import.meta.dirname, `line-search-thread${extname(import.meta.filename)}`)
    const worker = new Worker(program, { name: 'log-search', execArgv: [], workerData })
    worker.unref()
    this.#worker = worker
    this.#started = new Promise((resolve) => {
      worker.once('message', () => resolve(undefined))
      worker.once('error', resolve)
      worker.once('exit', () => resolve(new Error('the thread that searches ended')))
    })
  }

  async match(lines: readonly Uint8Array[]): Promise<readonly boolean[] | undefined> {
    const problem = await this.#started
    if (problem !== undefined) throw problem
    const worker = this.#worker
    const { promise, resolve, reject } = Promise.withResolvers<readonly boolean[] | undefined>()
    const onMessage = (answer: unknown): void => {
      if (answer instanceof Uint8Array) resolve([...answer].map((hit) => hit === 1))
    }
    const timer = this.#clock.setTimer(BATCH_MS, () => resolve(undefined))
    worker.on('message', onMessage)
    worker.on('error', reject)
    worker.postMessage(lines, [])
    try {
      return await promise
    } finally {
      timer.cancel()
      worker.off('message', onMessage)
      worker.off('error', reject)
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    try {
      await this.#worker.terminate()
    } finally {
      this.#free()
    }
  }
}
