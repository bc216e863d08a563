/** Copies the stdout and stderr of a `mesh run` command from its log to the user's own. */
import type { JobView } from '../../wire/api/api.ts'
import { decisiveAttempt } from '../../wire/api/decisive-attempt.ts'
import { isLostLogNote } from '../../wire/logs/log-record.ts'
import type { Client } from '../../client/api/client.ts'
import type { Context } from '../../client/invocation/context.ts'
import { readLog } from '../../client/api/read-log.ts'

const TAIL_CHARS = 8 * 1024

/** How far the log of one attempt was read. */
interface Place {
  readonly attempt: number | undefined
  endBytes: number
  /** Bytes of the command that were read, by stream. */
  readonly seen: { stdout: number; stderr: number }
}

const beginOf = (attempt: number | undefined): Place => ({
  attempt,
  endBytes: 0,
  seen: { stdout: 0, stderr: 0 },
})

/** Shows the log of the command while it runs. A further attempt shows only what goes beyond the earlier ones. */
export class CommandOutput {
  readonly #client: Client
  readonly #context: Context
  readonly #shownBytes = { stdout: 0, stderr: 0 }
  /** Whether stdout stands behind an unfinished line. */
  isMidLine = false
  /** The end of what was shown on stderr. */
  stderrTail = ''
  #place = beginOf(undefined)
  #stop = new AbortController()
  #reading: Promise<unknown> = Promise.resolve()

  constructor(client: Client, context: Context) {
    this.#client = client
    this.#context = context
  }

  /** Begins with an attempt as soon as it builds. */
  show(job: JobView): void {
    const attempt = job.attempts.findLast(({ state }) => state === 'building')
    if (attempt === undefined || attempt.n === this.#place.attempt) return
    const place = beginOf(attempt.n)
    this.#place = place
    this.#stop.abort()
    this.#stop = new AbortController()
    const { signal } = this.#stop
    const before = this.#reading
    // Output that cannot be read live is read at the end.
    this.#reading = before
      .then(() => this.#read(job.id, place, { follow: true, signal }))
      .catch(() => undefined)
  }

  /** The rest, once the job has ended: from its stored log, which is whole. Returns the reason if no node gives it. */
  async complete(job: JobView): Promise<string | undefined> {
    // A cancelled command may run for two more seconds, in case that somebody else asks for it. Nobody waits here for that.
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
      ...{ job, offsetBytes, ...of },
      ...options,
    })) {
      // The last of them may stand for a part of the log that could not be read, and which is read at the end.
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
