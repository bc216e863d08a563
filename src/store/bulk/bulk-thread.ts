/**
 * The thread that moves the bytes of large blobs, seen from the main thread. It starts on demand and exits when idle. If it
 * dies, its connections close and the next use starts another.
 */
import { extname, join } from 'node:path'
import { Worker, type Transferable } from 'node:worker_threads'
import type { Clock, Timer } from '../../base/clock.ts'
import { messageOf } from '../../base/errors.ts'
import { isDigest, type Digest } from '../../wire/core/digest.ts'
import type { BulkThreadCommand, BulkThreadEvent } from './messages.ts'

const IDLE_MS = 15_000
/** Off-heap buffers are freed by minor GCs, which a small young generation makes frequent and cheap. */
const LIMITS = { maxYoungGenerationSizeMb: 3 }

type WithoutId<T> = T extends unknown ? Omit<T, 'id'> : never
export type BulkCommandSender = (
  command: WithoutId<BulkThreadCommand>,
  transfer?: readonly Transferable[],
) => void

export interface IncrementalFileHash {
  /** Signals that the file is complete up to `endBytes`. */
  advance(endBytes: number): void
  /** Resolves to the digest once the thread stops reading the file; undefined if not wanted or the thread failed. */
  end(options: { readonly isWanted: boolean }): Promise<Digest | undefined>
}

export class BulkThread implements AsyncDisposable {
  readonly #clock: Clock
  readonly #identity: { readonly key: string; readonly certificate: string }
  #running:
    | { readonly worker: Worker; readonly users: Map<number, (event: BulkThreadEvent) => void> }
    | undefined
  #idle: Timer | undefined
  #lastId = 0

  /** `key` and `certificate` are this node's TLS credentials, as PEM. */
  constructor(
    clock: Clock,
    { key, certificate }: { readonly key: string; readonly certificate: string },
  ) {
    this.#clock = clock
    this.#identity = { key, certificate }
  }

  /** Starts the thread ahead of its use. */
  prepare(): void {
    if (this.#running === undefined) this.#whenIdle(this.#start().worker)
  }

  /** Registers a connection or file hash with the thread. Its last event is `closed` or `hashed`. */
  use(onEvent: (event: BulkThreadEvent) => void): BulkCommandSender {
    const { worker, users } = this.#running ?? this.#start()
    const id = (this.#lastId += 1)
    this.#idle?.cancel()
    worker.ref()
    users.set(id, onEvent)
    return (command, transfer) => {
      try {
        worker.postMessage({ id, ...command }, transfer)
      } catch (error) {
        // A socket that has closed meanwhile cannot move to another thread.
        worker.emit('message', { id, type: 'closed', reason: messageOf(error) })
      }
    }
  }

  hash(file: number): IncrementalFileHash {
    const { promise, resolve } = Promise.withResolvers<Digest | undefined>()
    const post = this.use((event) =>
      resolve(event.type === 'hashed' && isDigest(event.digest) ? event.digest : undefined),
    )
    const advance = (endBytes: number): void => post({ type: 'hash', file, endBytes })
    advance(0)
    return {
      advance,
      async end({ isWanted }) {
        post({ type: 'endHash', isWanted })
        const digest = await promise
        return isWanted ? digest : undefined
      },
    }
  }

  #start(): {
    readonly worker: Worker
    readonly users: Map<number, (event: BulkThreadEvent) => void>
  } {
    const program = join(import.meta.dirname, `bulk-worker${extname(import.meta.filename)}`)
    const worker = new Worker(program, {
      name: 'bulk',
      execArgv: [],
      workerData: this.#identity,
      resourceLimits: LIMITS,
    })
    const users = new Map<number, (event: BulkThreadEvent) => void>()
    let reason = 'the bulk thread ended'
    worker.on('message', (event: BulkThreadEvent & { readonly id: number }) => {
      const onEvent = users.get(event.id)
      const isLast = event.type === 'closed' || event.type === 'hashed'
      if (isLast && users.delete(event.id) && users.size === 0) this.#whenIdle(worker)
      onEvent?.(event)
    })
    worker.on('error', (error) => (reason = `the bulk thread failed: ${messageOf(error)}`))
    worker.on('exit', () => {
      if (this.#running?.worker === worker) this.#running = undefined
      for (const onEvent of users.values()) onEvent({ type: 'closed', reason })
    })
    return (this.#running = { worker, users })
  }

  #whenIdle(worker: Worker): void {
    if (this.#running?.worker !== worker) return
    worker.unref()
    this.#idle?.cancel()
    this.#idle = this.#clock.setTimer(IDLE_MS, () => void this[Symbol.asyncDispose]())
  }

  async [Symbol.asyncDispose](): Promise<void> {
    const worker = this.#running?.worker
    this.#running = undefined
    this.#idle?.cancel()
    await worker?.terminate()
  }
}
