/**
 * A thread pool that reads, hashes, writes, links and removes files with blocking calls, off the main thread: such a
 * call costs a third of an awaited one, and hashing a gigabyte takes a second.
 *
 * Threads start on demand, exit when idle, and do not keep the process alive. Starting one takes 0.2 s of CPU time, so
 * none is started for a few megabytes. When one dies its jobs fail, and the next job starts another.
 */
import { extname, join } from 'node:path'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { Worker } from 'node:worker_threads'
import type { Clock, Timer } from '../../base/clock.ts'
import { MeshError, messageOf } from '../../base/errors.ts'
import {
  FILE_JOBS,
  type FileJobInput,
  type FileJob,
  type JobName,
  type FileJobYield,
  type FileJobResult,
  type JobResumeValue,
} from './jobs.ts'
import {
  deserializeError,
  transferListOf,
  type FileJobResponse,
  type BeginJobCommand,
  type FileThreadCommand,
  type FileThreadReply,
  type FileJobStep,
} from './messages.ts'
import { SerialQueue } from '../../io/async/serial-queue.ts'

const THREADS = 2
/** Buffers are freed by minor GCs, which a small young generation makes frequent and cheap. */
const LIMITS = { maxYoungGenerationSizeMb: 3 }
/** Idle time after which a thread exits, freeing 30 to 60 MiB. */
const IDLE_MS = 15_000
/** Up to this many bytes per IDLE_MS are processed on the calling thread, as starting a worker would take as long. */
const INLINE_BYTES_MAX = 32 * 1024 * 1024
/** Maximum number of concurrent jobs per pool; more fail with MESH0505. */
const JOBS_MAX = 4096

export interface RunningJob<N extends JobName> {
  /**
   * Starts or resumes the job, and returns its next yielded value or its result. Overlapping calls resolve in order.
   * Rejects with the job's error.
   */
  next(...sent: [] | [JobResumeValue<N>]): Promise<FileJobStep<N>>
  /** Aborts the job and waits until it has released its resources. Does nothing if it has ended. */
  stop(): Promise<void>
}

export interface FileWorkers extends AsyncDisposable {
  /** `sizeBytes` is how much the job reads or writes, where that is known. */
  start<N extends JobName>(name: N, input: FileJobInput<N>, sizeBytes?: number): RunningJob<N>
}

/** Names of the file jobs that yield no intermediate values. */
type PlainJobName = { [N in JobName]: [FileJobYield<N>] extends [never] ? N : never }[JobName]

export async function runJob<N extends PlainJobName>(
  workers: Pick<FileWorkers, 'start'>,
  name: N,
  input: FileJobInput<N>,
  sizeBytes?: number,
): Promise<FileJobResult<N>> {
  const step = await workers.start(name, input, sizeBytes).next()
  if (step.kind === 'result') return step.result
  throw new Error(`the job ${name} yields nothing`)
}

/** Runs jobs on the calling thread, yielding to the event loop between steps. */
export function inlineFileWorkers(): FileWorkers {
  return {
    start: (name, input) => new InlineJob(FILE_JOBS[name](input)),
    [Symbol.asyncDispose]: async () => undefined,
  }
}

class InlineJob<N extends JobName> implements RunningJob<N> {
  readonly #job: FileJob<N>
  #isStopped = false
  readonly #steps = new SerialQueue()
  #isDone = false

  constructor(job: FileJob<N>) {
    this.#job = job
  }

  next(...[sent]: [] | [JobResumeValue<N>]): Promise<FileJobStep<N>> {
    return this.#steps.run(() => this.#advance(sent))
  }

  async #advance(sent: JobResumeValue<N> | undefined): Promise<FileJobStep<N>> {
    if (this.#isStopped) throw new Error('the job was stopped')
    let step = this.#job.next(sent)
    for (;;) {
      if (step.done === true) {
        this.#isDone = true
        return { kind: 'result', result: step.value }
      }
      const { value } = step
      if (value !== undefined && !(value instanceof Promise))
        return { kind: 'yield', yielded: value }
      const [waited] = await Promise.allSettled([value ?? nextTurn()])
      if (this.#isStopped) throw new Error('the job was stopped')
      step = waited.status === 'rejected' ? this.#job.throw(waited.reason) : this.#job.next()
    }
  }

  async stop(): Promise<void> {
    if (this.#isDone) return
    this.#isStopped = true
    await this.#steps.settled()
    try {
      this.#job.throw(new Error('the job was stopped'))
    } catch {
      // Expected: the job rethrows the stop error.
    }
  }
}

interface WorkersLog {
  warn(fields: object, message: string): void
}

/** Creates a pool whose threads start on demand. Disposing it rejects running jobs. */
export function openFileWorkers(
  deps: { readonly log: WorkersLog; readonly clock: Clock },
  options: {
    readonly threads?: number
    readonly jobsMax?: number
    /** The thread's entry point; overridden in tests. */
    readonly program?: string
  } = {},
): FileWorkers {
  const program = join(import.meta.dirname, `file-worker${extname(import.meta.filename)}`)
  return new ThreadPool(deps, { threads: THREADS, jobsMax: JOBS_MAX, program, ...options })
}

interface PoolOptions {
  readonly threads: number
  readonly jobsMax: number
  readonly program: string
}

class ThreadPool implements FileWorkers {
  readonly #log: WorkersLog
  readonly #clock: Clock
  readonly #options: PoolOptions
  readonly #threads = new Set<Thread>()
  readonly #here = inlineFileWorkers()
  #inline = { sinceMs: Number.NEGATIVE_INFINITY, bytes: 0 }
  #timer: Timer | undefined
  #isClosed = false

  constructor(
    { log, clock }: { readonly log: WorkersLog; readonly clock: Clock },
    options: PoolOptions,
  ) {
    this.#log = log
    this.#clock = clock
    this.#options = options
  }

  start<N extends JobName>(name: N, input: FileJobInput<N>, sizeBytes = Infinity): RunningJob<N> {
    if (this.#isClosed) throw new MeshError('MESH0108', 'the node is stopping')
    const isInline = this.#needsNewThread && this.#takeInline(sizeBytes)
    return (isInline ? this.#here : this.#pick()).start(name, input)
  }

  /** Whether all threads are busy and the limit allows another. */
  get #needsNewThread(): boolean {
    const threads = [...this.#threads]
    return threads.length < this.#options.threads && threads.every(({ jobCount }) => jobCount > 0)
  }

  #takeInline(sizeBytes: number): boolean {
    const nowMs = this.#clock.nowMs()
    if (nowMs - this.#inline.sinceMs >= IDLE_MS) this.#inline = { sinceMs: nowMs, bytes: 0 }
    if (this.#inline.bytes + sizeBytes > INLINE_BYTES_MAX) return false
    this.#inline.bytes += sizeBytes
    return true
  }

  /** Returns the least loaded thread, or starts one if all are busy. */
  #pick(): Thread {
    let jobCount = 0
    let idlest: Thread | undefined
    for (const thread of this.#threads) {
      jobCount += thread.jobCount
      if (idlest === undefined || thread.jobCount < idlest.jobCount) idlest = thread
    }
    const { jobsMax, program } = this.#options
    if (jobCount >= jobsMax)
      throw new MeshError('MESH0505', `${jobCount} jobs with files are under way already`)
    if (idlest !== undefined && !this.#needsNewThread) return idlest
    const thread = new Thread(program, (cause) => {
      const isUnexpected = this.#threads.delete(thread)
      if (isUnexpected && !this.#isClosed)
        this.#log.warn({ err: cause }, 'a thread for files ended')
    })
    this.#threads.add(thread)
    this.#timer ??= this.#clock.setTimer(IDLE_MS, () => this.#endIdle())
    return thread
  }

  #endIdle(): void {
    this.#timer = undefined
    for (const thread of this.#threads) {
      if (thread.wasUsed()) continue
      this.#threads.delete(thread)
      void thread.end()
    }
    if (this.#threads.size > 0) this.#timer = this.#clock.setTimer(IDLE_MS, () => this.#endIdle())
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isClosed = true
    this.#timer?.cancel()
    await Promise.all([...this.#threads].map((thread) => thread.end()))
  }
}

class Thread {
  readonly #worker: Worker
  readonly #jobs = new Map<number, ActiveJob>()
  #lastId = 0
  #idSeen = 0

  constructor(program: string, onEnd: (cause: Error) => void) {
    // Do not inherit execArgv, which may hold test runner options.
    this.#worker = new Worker(program, { name: 'files', execArgv: [], resourceLimits: LIMITS })
    this.#worker.unref()
    let cause = new MeshError('MESH0505', 'a thread for files ended')
    this.#worker.on('message', ({ id, answer }: FileThreadReply) =>
      this.#jobs.get(id)?.settle(answer),
    )
    this.#worker.on('error', (error) => {
      cause = new MeshError('MESH0505', `a thread for files failed: ${messageOf(error)}`, {
        cause: error,
      })
    })
    this.#worker.on('exit', () => {
      onEnd(cause)
      for (const job of this.#jobs.values()) job.fail(cause)
    })
  }

  get jobCount(): number {
    return this.#jobs.size
  }

  /** Returns whether the thread has had a job since the last call. */
  wasUsed(): boolean {
    const isUsed = this.#jobs.size > 0 || this.#lastId !== this.#idSeen
    this.#idSeen = this.#lastId
    return isUsed
  }

  start<N extends JobName>(name: N, input: FileJobInput<N>): RunningJob<N> {
    const id = ++this.#lastId
    const job = new ThreadJob<N>({
      begin: { kind: 'begin', id, name, input },
      post: (order, given) => this.#worker.postMessage(order, given),
      onEnd: () => {
        this.#jobs.delete(id)
        if (this.#jobs.size === 0) this.#worker.unref()
      },
    })
    if (this.#jobs.size === 0) this.#worker.ref()
    this.#jobs.set(id, job)
    return job
  }

  async end(): Promise<void> {
    this.#worker.ref() // keep the process alive until the thread exits
    await this.#worker.terminate()
  }
}

interface ActiveJob {
  settle(answer: FileJobResponse<JobName>): void
  fail(error: Error): void
}

interface ThreadJobOptions<N extends JobName> {
  readonly begin: BeginJobCommand<N>
  readonly post: (order: FileThreadCommand, given: ArrayBuffer[]) => void
  readonly onEnd: () => void
}

class ThreadJob<N extends JobName> implements RunningJob<N>, ActiveJob {
  readonly #options: ThreadJobOptions<N>
  /** Pending `next` calls, oldest first. */
  readonly #waiting: PromiseWithResolvers<FileJobStep<N>>[] = []
  readonly #end = Promise.withResolvers<void>()
  #isBegun = false
  #isEnded = false

  constructor(options: ThreadJobOptions<N>) {
    this.#options = options
  }

  next(...[sent]: [] | [JobResumeValue<N>]): Promise<FileJobStep<N>> {
    if (this.#isEnded) return Promise.reject(new Error('the job has ended'))
    const step = Promise.withResolvers<FileJobStep<N>>()
    this.#waiting.push(step)
    const { begin, post } = this.#options
    if (this.#isBegun) post({ kind: 'next', id: begin.id, sent }, transferListOf(sent))
    else post(begin, [])
    this.#isBegun = true
    return step.promise
  }

  settle(answer: FileJobResponse<N>): void {
    switch (answer.kind) {
      case 'yield':
        this.#waiting.shift()?.resolve(answer)
        return
      case 'result':
        this.#waiting.shift()?.resolve(answer)
        this.fail(new Error('the job has ended'))
        return
      case 'failed':
        this.fail(deserializeError(answer.failure))
        return
      case 'stopped':
        this.fail(new Error('the job was stopped'))
    }
  }

  fail(error: Error): void {
    this.#isEnded = true
    for (const { reject } of this.#waiting.splice(0)) reject(error)
    this.#options.onEnd()
    this.#end.resolve()
  }

  async stop(): Promise<void> {
    if (this.#isEnded) return
    this.#options.post({ kind: 'stop', id: this.#options.begin.id }, [])
    await this.#end.promise
  }
}
