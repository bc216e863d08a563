/** Copies the stdout and stderr of a `mesh run` command from its log to the user's own. */
import type { JobView } from '../../wire/api/api.ts'
import { decisiveAttempt, restartTextOf } from '../../wire/api/decisive-attempt.ts'
import { isLostLogNote } from '../../wire/logs/log-record.ts'
import type { Client } from '../../client/api/client.ts'
import type { Context } from '../../client/invocation/context.ts'
import { readLog } from '../../client/api/read-log.ts'
import { printableLine } from '../../client/text/style.ts'

const TAIL_CHARS = 8 * 1024

/** The read position in one attempt's log. */
interface Place {
  readonly attempt: number | undefined
  endBytes: number
  /** Number of output bytes read, per stream. */
  readonly seen: { stdout: number; stderr: number }
}

const beginOf = (attempt: number | undefined): Place => ({
  attempt,
  endBytes: 0,
  seen: { stdout: 0, stderr: 0 },
})

/** Streams the command's output. After a retry, skips as many bytes as earlier attempts have printed. */
export class CommandOutputStreamer {
  readonly #client: Client
  readonly #context: Context
  readonly #shownBytes = { stdout: 0, stderr: 0 }
  /** Whether stdout ends without a newline. */
  isMidLine = false
  stderrTail = ''
  #place = beginOf(undefined)
  #stop = new AbortController()
  #reading: Promise<unknown> = Promise.resolve()

  constructor(client: Client, context: Context) {
    this.#client = client
    this.#context = context
  }

  /** Continues with another job of the same command, as after a retry. */
  async restart(): Promise<void> {
    this.#stop.abort()
    await this.#reading
    this.#place = beginOf(undefined)
  }

  /** Starts streaming an attempt's log once the attempt is building. */
  show(job: JobView): void {
    const attempt = job.attempts.findLast(({ state }) => state === 'building')
    if (attempt === undefined || attempt.n === this.#place.attempt) return
    const stopped = job.attempts.find(({ n, error }) => n === this.#place.attempt && error !== null)
    const place = beginOf(attempt.n)
    this.#place = place
    this.#stop.abort()
    this.#stop = new AbortController()
    const { signal } = this.#stop
    const before = this.#reading
    // Output that cannot be read live is read at the end.
    this.#reading = before
      .then(
        () =>
          stopped &&
          this.#context.stderr.write(`mesh: ${printableLine(restartTextOf(stopped, attempt))}\n`),
      )
      .then(() => this.#read(job.id, place, { follow: true, signal }))
      .catch(() => undefined)
  }

  /** Prints the remaining output from the finished job's stored log. Returns the reason if the log is lost. */
  async complete(job: JobView): Promise<string | undefined> {
    // Do not wait for a cancelled job, which may run two more seconds in case another request needs it.
    if (job.state === 'cancelled') this.#stop.abort()
    await this.#reading
    if (job.state === 'cancelled') return undefined
    const attempt = decisiveAttempt(job.attempts)?.n
    const place = attempt === this.#place.attempt ? this.#place : beginOf(attempt)
    if (place.endBytes === job.logBytes) return undefined
    return await this.#read(job.id, place, { follow: false, signal: new AbortController().signal })
  }

  async #read(
    job: string,
    place: Place,
    options: { readonly follow: boolean; readonly signal: AbortSignal },
  ): Promise<string | undefined> {
    let loss: string | undefined
    const { attempt, endBytes: offsetBytes, seen } = place
    const of = attempt === undefined ? {} : { attempt }
    for await (const { stream, bytes, endBytes } of readLog(this.#client, this.#context, {
      job,
      offsetBytes,
      ...of,
      ...options,
    })) {
      // mesh's own log lines do not advance the offset: one may mark an unreadable part that is reread at the end.
      if (stream === 'mesh') {
        const note = Buffer.from(bytes).toString().trimEnd()
        if (isLostLogNote(note)) loss = note
        continue
      }
      place.endBytes = endBytes ?? offsetBytes
      const fresh = bytes.subarray(Math.max(0, this.#shownBytes[stream] - seen[stream]))
      seen[stream] += bytes.byteLength
      if (fresh.byteLength === 0) continue
      this.#shownBytes[stream] += fresh.byteLength
      await this.#context[stream].write(fresh)
      if (stream === 'stdout') this.isMidLine = fresh.at(-1) !== 10
      else this.stderrTail = (this.stderrTail + Buffer.from(fresh).toString()).slice(-TAIL_CHARS)
    }
    return loss
  }
}
