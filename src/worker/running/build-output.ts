/**
 * Reads a build's stdout and stderr pipes into its log, up to a size limit, together with mesh's own notes.
 *
 * The pipes are drained even past the limit, so that no process blocks on a full pipe.
 */
import { closeSync } from 'node:fs'
import type { Socket } from 'node:net'
import type { Clock, Timer } from '../../base/clock.ts'
import { hasCode, messageOf } from '../../base/errors.ts'
import { OutputRedactor } from '../credentials/output-redactor.ts'
import type { SecretPatterns } from '../credentials/secret-patterns.ts'
import type { BuildEnd } from '../executor/executor-protocol.ts'
import { LogSpool } from '../logs/log-spool.ts'
import type { Pipe, PipePool } from '../executor/pipe-pool.ts'
import { OutputInterleaver, type OutputPiece, type OutputStream } from './output-interleaver.ts'
import { watchPipeWrites } from './write-watch.ts'

/** How long to keep reading after the build ends. A process that escaped from it may hold the pipes open. */
const DRAIN_MS = 1000
const TAIL_CHARS = 500
/** Maximum number of event loop turns to wait for a pause in the output before ordering it. */
const GATHER_TURNS_MAX = 1_000
/** Backpressure threshold: reading pauses while this many bytes are unwritten. */
const UNWRITTEN_BYTES_MAX = 256 * 1024

const STREAMS = ['stdout', 'stderr'] as const

interface OutputDeps {
  readonly clock: Clock
  readonly pipes: PipePool
  /** Patterns of the build's secrets to mask. Absent if it has none. */
  readonly patterns?: SecretPatterns | undefined
}

export interface OutputListener {
  readonly onOutput: () => void
  readonly onGrowth: (sizeBytes: number) => void
  /** Called if the build must be killed because its log is full or cannot be written. */
  readonly onEnd: (end: BuildEnd) => void
}

export class BuildOutputLogger implements AsyncDisposable {
  readonly #deps: OutputDeps
  readonly #spool: LogSpool
  readonly #listener: OutputListener
  readonly #interleaver = new OutputInterleaver()
  readonly #censors: Readonly<Record<OutputStream, OutputRedactor>> | undefined
  #pipes: readonly Pipe[] = []
  /** Watches writes to the pipes. If that is unsupported, output is logged in the order it is read. */
  #writes: Disposable | undefined
  #reading: Promise<unknown> = Promise.resolve()
  /** Counts reads and write notifications, to detect new activity. */
  #newsCount = 0
  #isWriting = false
  #writing: Promise<void> = Promise.resolve()
  #unfinished: Timer | undefined
  #sizeBytesMax: number
  #isFull = false
  #hasFailed = false
  #stderrTail = ''

  private constructor(
    deps: OutputDeps,
    spool: LogSpool,
    sizeBytesMax: number,
    listener: OutputListener,
  ) {
    this.#deps = deps
    this.#sizeBytesMax = sizeBytesMax
    this.#spool = spool
    this.#listener = listener
    const { clock, patterns } = deps
    if (patterns === undefined) return
    const censor = (stream: OutputStream): OutputRedactor =>
      new OutputRedactor({ clock, patterns }, (bytes) => void this.#write([{ stream, bytes }]))
    this.#censors = { stdout: censor('stdout'), stderr: censor('stderr') }
  }

  /** Creates the log file at `path`. Its timestamps are relative to this call. */
  static async open(
    deps: OutputDeps,
    { path, sizeBytesMax }: { readonly path: string; readonly sizeBytesMax: number },
    listener: OutputListener,
  ): Promise<BuildOutputLogger> {
    const { clock } = deps
    const openedAtMs = clock.nowMs()
    const { onGrowth } = listener
    const elapsedMs = (): number => clock.nowMs() - openedAtMs
    const spool = await LogSpool.open(path, { elapsedMs, onGrowth })
    return new BuildOutputLogger(deps, spool, sizeBytesMax, listener)
  }

  get sizeBytes(): number {
    return this.#spool.sizeBytes
  }

  get stderrTail(): string {
    return this.#stderrTail
  }

  limit(sizeBytesMax: number): void {
    this.#sizeBytesMax = sizeBytesMax
  }

  /** Logs a line from mesh itself. Write errors are ignored; the build's next output reports them. */
  note(line: string): void {
    this.#spool.append([{ stream: 'mesh', bytes: Buffer.from(line) }]).catch(() => {})
  }

  /** Returns the descriptors for the build's stdout and stderr. `read` closes them. */
  async connect(): Promise<readonly [number, number]> {
    const { pipes } = this.#deps
    const [out, err] = [await pipes.take(), await pipes.take()]
    this.#pipes = [out, err]
    this.#writes = watchPipeWrites([out.writer, err.writer], (at) => {
      this.#interleaver.wrote(STREAMS[at] ?? 'stdout')
      this.#newsCount += 1
    })
    return [out.writer, err.writer]
  }

  /** Closes our write ends and starts reading. Call after the build has started or failed to start. */
  read(): void {
    for (const { writer } of this.#pipes) closeSync(writer)
    this.#reading = Promise.all(
      this.#pipes.map(({ reader }, at) => this.#readFrom(STREAMS[at] ?? 'stdout', reader)),
    )
  }

  /** Logs the remaining output of a finished build, reading for at most `DRAIN_MS`. */
  async drain(): Promise<void> {
    const timer = this.#deps.clock.setTimer(DRAIN_MS, () => this.#stopReading())
    await this.#reading
    timer.cancel()
    await this.#writing
    this.#writes?.[Symbol.dispose]()
    this.#unfinished?.cancel()
    await this.#writeInOrder({ isLast: true })
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#spool.close()
  }

  /** Reads a pipe until EOF, or until `drain` times out. */
  async #readFrom(stream: OutputStream, reader: Socket): Promise<void> {
    try {
      for await (const bytes of reader) {
        this.#listener.onOutput()
        if (this.#writes === undefined) this.#interleaver.wrote(stream)
        this.#interleaver.push(stream, bytes)
        this.#newsCount += 1
        this.#startWriting()
        if (this.#interleaver.sizeBytes >= UNWRITTEN_BYTES_MAX) await this.#writing
      }
    } catch (error) {
      if (!hasCode(error, 'ERR_STREAM_PREMATURE_CLOSE')) this.#fail(error)
    }
  }

  #startWriting(): void {
    if (this.#isWriting) return
    this.#isWriting = true
    this.#writing = this.#writeAll()
  }

  /** Writes buffered output to the log until no more arrives. */
  async #writeAll(): Promise<void> {
    this.#unfinished?.cancel()
    for (let written = -1; written !== this.#newsCount;) {
      await this.#gather()
      written = this.#newsCount
      await this.#writeInOrder()
    }
    this.#isWriting = false
    const { nextDeadlineMs } = this.#interleaver
    if (nextDeadlineMs === undefined) return
    const { clock } = this.#deps
    this.#unfinished = clock.setTimer(nextDeadlineMs - clock.nowMs(), () => this.#startWriting())
  }

  /** Waits for an idle event loop turn, by which time all write notifications for the read bytes have arrived. */
  async #gather(): Promise<void> {
    // The first wait only finishes the current event loop turn, without polling for I/O.
    await nextTurn()
    for (let turn = 0, seen = -1; turn < GATHER_TURNS_MAX && seen !== this.#newsCount; turn += 1) {
      if (this.#interleaver.sizeBytes >= UNWRITTEN_BYTES_MAX) return
      seen = this.#newsCount
      await nextTurn()
    }
  }

  async #writeInOrder({ isLast = false } = {}): Promise<void> {
    const pieces = this.#interleaver.take(this.#deps.clock.nowMs(), { isLast })
    for (const { stream, bytes } of pieces)
      if (stream === 'stderr')
        this.#stderrTail = (this.#stderrTail + String(bytes.subarray(-TAIL_CHARS))).slice(
          -TAIL_CHARS,
        )
    const censors = this.#censors
    if (censors === undefined) return await this.#write(pieces)
    const certain = pieces.map(({ stream, bytes }) => ({
      stream,
      bytes: censors[stream].push(bytes),
    }))
    if (isLast) certain.push(...STREAMS.map((stream) => ({ stream, bytes: censors[stream].end() })))
    await this.#write(certain)
  }

  /** Appends output to the log. Never rejects. */
  async #write(pieces: readonly OutputPiece[]): Promise<void> {
    if (this.#isFull || this.#hasFailed || pieces.length === 0) return
    const { onEnd } = this.#listener
    try {
      if (await this.#spool.append(pieces, this.#sizeBytesMax)) return
      this.#isFull = true
      onEnd({ kind: 'limit', limit: 'log' })
    } catch (error) {
      this.#fail(error)
    }
  }

  #fail(error: unknown): void {
    if (this.#hasFailed) return
    this.#hasFailed = true
    this.#stopReading()
    this.#listener.onEnd({
      kind: 'infrastructure',
      message: `writing the log: ${messageOf(error)}`,
    })
  }

  #stopReading(): void {
    for (const { reader } of this.#pipes) reader.destroy()
  }
}

function nextTurn(): Promise<void> {
  return new Promise((resolve) => {
    setImmediate(resolve)
  })
}
