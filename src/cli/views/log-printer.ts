/** How `mesh logs` shows records: as they were printed, with times, or as JSON. */
import { StringDecoder } from 'node:string_decoder'
import type { AttemptView, JobView } from '../../wire/api/api.ts'
import type { LogStream } from '../../wire/logs/log-record.ts'
import { printJson, type Context } from '../../client/invocation/context.ts'
import type { LogRecordWithOffset } from '../../client/api/read-log.ts'
import { EscapeFilter, type EscapePolicy } from '../../client/text/escape-filter.ts'
import { CarriageReturnSplitter } from '../../client/text/carriage-return-splitter.ts'

export interface LogPrinter {
  print(record: LogRecordWithOffset): Promise<void>
  end(): Promise<void>
}

/** Only a part of an attempt is known once the root has forgotten it. */
type LoggedAttempt = Pick<AttemptView, 'id'> & Partial<AttemptView>

/** The job and attempt that a log belongs to. The attempt is undefined for a cache hit. */
export interface LogJobAndAttempt {
  readonly job: Pick<JobView, 'id' | 'request' | 'name'>
  readonly attempt: LoggedAttempt | undefined
}

export interface PrinterOptions {
  readonly isJson: boolean
  readonly hasTimes: boolean
  /** Prints bytes without filtering escape sequences. */
  readonly isRaw: boolean
}

export function logPrinter(
  context: Pick<Context, 'stdout'>,
  subject: LogJobAndAttempt,
  { isJson, hasTimes, isRaw }: PrinterOptions,
): LogPrinter {
  if (isJson) return new JsonPrinter(context, subject)
  const { isTty, style } = context.stdout
  const policy = isRaw ? undefined : { colour: style.colour, isTerminal: isTty }
  return new TextPrinter(context, policy, hasTimes ? buildStartMs(subject.attempt) : 'none')
}

/** Returns when the attempt's build began, by the coordinator's clock. Log times are relative to this time. */
export function buildStartMs(attempt: LoggedAttempt | undefined): number | undefined {
  if (attempt?.startedAt === undefined) return undefined
  return Date.parse(attempt.startedAt) + (attempt.phases?.fetch ?? 0)
}

/** Prints one JSON line per record, each with the full ids of its job, attempt and node. */
class JsonPrinter implements LogPrinter {
  readonly #context: Pick<Context, 'stdout'>
  readonly #head: Readonly<Record<string, unknown>>
  readonly #startMs: number | undefined
  /** A character may begin in one record and end in the next one of its stream. */
  readonly #decoders = new Map<LogStream, StringDecoder>()

  constructor(context: Pick<Context, 'stdout'>, { job, attempt }: LogJobAndAttempt) {
    this.#context = context
    this.#startMs = buildStartMs(attempt)
    this.#head = {
      request: job.request,
      job: job.id,
      name: job.name,
      attempt: attempt?.id ?? null,
      n: attempt?.n ?? null,
      node: attempt?.node ?? null,
      peerId: attempt?.peerId ?? null,
      host: attempt?.host ?? null,
      arch: attempt?.arch ?? null,
      platform: attempt?.platform ?? null,
      environment: attempt?.environment ?? null,
    }
  }

  async print({ atMs, stream, bytes, endBytes }: LogRecordWithOffset): Promise<void> {
    const decoder = this.#decoders.getOrInsertComputed(stream, () => new StringDecoder())
    await printJson(this.#context.stdout, {
      ...this.#head,
      at: this.#startMs === undefined ? null : new Date(this.#startMs + atMs).toISOString(),
      atMs,
      stream,
      offset: endBytes,
      text: decoder.write(bytes),
    })
  }

  async end(): Promise<void> {
    // Nothing to flush.
  }
}

class TextPrinter implements LogPrinter {
  readonly #context: Pick<Context, 'stdout'>
  readonly #policy: EscapePolicy | undefined
  readonly #startMs: number | undefined | 'none'
  readonly #filters = new Map<LogStream, Pick<EscapeFilter, 'push'>>()
  #isLineStart = true
  #before: LogStream | undefined

  /** An undefined `policy` disables filtering. A `startMs` of 'none' disables timestamps. */
  constructor(
    context: Pick<Context, 'stdout'>,
    policy: EscapePolicy | undefined,
    startMs: number | undefined | 'none',
  ) {
    this.#context = context
    this.#policy = policy
    this.#startMs = startMs
  }

  async print(record: LogRecordWithOffset): Promise<void> {
    const { stream } = record
    const bytes =
      stream === 'mesh'
        ? Buffer.from(`mesh: ${Buffer.from(record.bytes).toString('utf8').trimEnd()}\n`)
        : Buffer.from(record.bytes)
    const clean =
      this.#policy === undefined ? bytes : this.#filter(stream, this.#policy).push(bytes)
    if (clean.byteLength === 0) return
    const pieces: Uint8Array[] = []
    // Start a new line for a message from mesh, and for a change of stream when timestamps are shown.
    const isBroken = stream === 'mesh' || (this.#startMs !== 'none' && stream !== this.#before)
    if (!this.#isLineStart && isBroken) {
      pieces.push(Buffer.from('\n'))
      this.#isLineStart = true
    }
    this.#before = stream
    if (this.#startMs === 'none') {
      pieces.push(clean)
      this.#isLineStart = clean.at(-1) === 10
    } else this.#addTimed(pieces, record, Buffer.from(clean), this.#startMs)
    await this.#context.stdout.write(Buffer.concat(pieces))
  }

  /** Prefixes each line with a timestamp. A line that spans records gets the time of the first. */
  #addTimed(
    pieces: Uint8Array[],
    { atMs, stream }: LogRecordWithOffset,
    bytes: Buffer,
    startMs: number | undefined,
  ): void {
    const time =
      startMs === undefined
        ? `+${(atMs / 1000).toFixed(3)}s`
        : new Date(startMs + atMs).toISOString()
    for (let at = 0; at < bytes.byteLength;) {
      if (this.#isLineStart) pieces.push(Buffer.from(`${time} ${stream.padEnd(6)} `))
      const newline = bytes.indexOf(10, at)
      const end = newline === -1 ? bytes.byteLength : newline + 1
      pieces.push(bytes.subarray(at, end))
      this.#isLineStart = newline !== -1
      at = end
    }
  }

  #filter(stream: LogStream, policy: EscapePolicy): Pick<EscapeFilter, 'push'> {
    const known = this.#filters.get(stream)
    if (known !== undefined) return known
    const escapes = new EscapeFilter(policy)
    const redrawn = new CarriageReturnSplitter()
    const filter = policy.isTerminal
      ? escapes
      : { push: (bytes: Uint8Array) => redrawn.push(escapes.push(bytes)) }
    this.#filters.set(stream, filter)
    return filter
  }

  async end(): Promise<void> {
    // Reset colours and end an unfinished line, so that the log does not affect later output.
    const { stdout } = this.#context
    const reset = this.#policy?.colour === true && this.#policy.isTerminal ? '\x1b[0m' : ''
    const newline = stdout.isTty && !this.#isLineStart ? '\n' : ''
    if (reset + newline !== '') await stdout.write(reset + newline)
  }
}
