/** The entry point of a file thread (see file-workers.ts): runs any number of file jobs, interleaved in slices. */
import { parentPort } from 'node:worker_threads'
import { FILE_JOBS, type FileJob, type JobName, type JobResumeValue } from './jobs.ts'
import {
  serializeError,
  transferListOf,
  type FileJobResponse,
  type BeginJobCommand,
  type FileThreadCommand,
  type FileThreadReply,
} from './messages.ts'

class ActiveJob<N extends JobName> {
  readonly #job: FileJob<N>
  readonly #answer: (answer: FileJobResponse<N>) => void
  /** Values received while the job was busy. */
  readonly #inbox: JobResumeValue<N>[] = []
  /** The promise that the job is waiting for. */
  #waiting: Promise<void> | undefined
  #isAsking = false
  #isEnded = false

  constructor({ name, input }: BeginJobCommand<N>, answer: (answer: FileJobResponse<N>) => void) {
    this.#job = FILE_JOBS[name](input)
    this.#answer = answer
  }

  start(): void {
    this.#advance(() => this.#job.next())
  }

  next(sent: JobResumeValue<N>): void {
    this.#inbox.push(sent)
    if (this.#isAsking) this.#takeNext()
  }

  async stop(): Promise<void> {
    this.#isEnded = true
    // Let pending I/O finish before the job closes its files.
    await Promise.allSettled([this.#waiting])
    try {
      this.#job.throw(new Error('the job was stopped'))
    } catch {
      // Expected: the job rethrows the stop error.
    }
  }

  #takeNext(): void {
    if (this.#inbox.length === 0) return
    this.#isAsking = false
    const sent = this.#inbox.shift()
    this.#advance(() => this.#job.next(sent))
  }

  #advance(resume: () => ReturnType<FileJob<N>['next']>): void {
    if (this.#isEnded) return
    try {
      const { done, value } = resume()
      if (done === true) this.#end({ kind: 'result', result: value })
      else if (value === undefined) setImmediate(() => this.#advance(() => this.#job.next()))
      else if (value instanceof Promise) this.#wait(value)
      else {
        this.#answer({ kind: 'yield', yielded: value })
        this.#isAsking = true
        this.#takeNext()
      }
    } catch (error) {
      this.#end({ kind: 'failed', failure: serializeError(error) })
    }
  }

  #wait(promise: Promise<void>): void {
    this.#waiting = promise
    promise.then(
      () => this.#advance(() => this.#job.next()),
      (error: unknown) => this.#advance(() => this.#job.throw(error)),
    )
  }

  #end(answer: FileJobResponse<N>): void {
    this.#isEnded = true
    this.#answer(answer)
  }
}

const port = parentPort
if (port === null) throw new Error('this file is run as a worker thread')
const active = new Map<
  number,
  { next(sent: JobResumeValue<JobName>): void; stop(): Promise<void> }
>()

function begin<N extends JobName>(order: BeginJobCommand<N>): void {
  const { id } = order
  const job = new ActiveJob<N>(order, (answer) => {
    if (answer.kind !== 'yield') active.delete(id)
    report({ id, answer })
  })
  active.set(id, job)
  job.start()
}

async function stop(id: number): Promise<void> {
  await active.get(id)?.stop()
  active.delete(id)
  report({ id, answer: { kind: 'stopped' } })
}

function report<N extends JobName>(message: FileThreadReply<N>): void {
  const { answer } = message
  if (answer.kind === 'yield') port?.postMessage(message, transferListOf(answer.yielded))
  else port?.postMessage(message, answer.kind === 'result' ? transferListOf(answer.result) : [])
}

port.on('message', (order: FileThreadCommand) => {
  switch (order.kind) {
    case 'begin':
      begin(order)
      return
    case 'next':
      active.get(order.id)?.next(order.sent)
      return
    case 'stop':
      void stop(order.id)
  }
})
