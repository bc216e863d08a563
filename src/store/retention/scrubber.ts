/**
 * Rehashes all blobs in the background to detect bit rot. A round is spread over a month and resumes across restarts.
 * Blobs reported as corrupt are checked immediately.
 */
import { readFileSync } from 'node:fs'
import type { Logger } from 'pino'
import * as z from 'zod'
import type { BackgroundTask, BackgroundTasks } from '../../base/background-tasks.ts'
import { sleep, type Clock } from '../../base/clock.ts'
import { hasCode } from '../../base/errors.ts'
import { DigestHex, type Digest } from '../../wire/core/digest.ts'
import type { BlobIndex } from '../blob-index.ts'
import { replaceFileAsync } from '../../io/fs/replace-file.ts'
import type { ReadThrottle } from '../fs/verify.ts'

const ROUND_MS = 30 * 24 * 60 * 60_000
/** Minimum scrub rate. A small store finishes early, then idles until the next round. */
const BYTES_PER_SECOND_MIN = 256 * 1024
/** Minimum cost of a file for rate limiting. */
const FILE_COST_BYTES = 64 * 1024
/** Interval between bursts of reads, so that an idle machine stays mostly idle. */
const BURST_MS = 10_000
/** Delay after startup before scrubbing begins. */
const START_MS = 60_000
const SAVE_MS = 10 * 60_000
/** Maximum number of blobs queued for a rehash; the rest wait for the periodic scrub. */
const SUSPECTS_MAX = 1_000

export interface ScrubberDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly tasks: BackgroundTasks
  readonly index: BlobIndex
  /** Hashes the blob's files, and drops the blob when they are damaged. */
  readonly check: (digest: Digest, pace: ReadThrottle) => Promise<void>
  /** Hashes the blob without a speed limit. */
  readonly checkNow: (digest: Digest) => Promise<void>
}

export interface ScrubberOptions {
  readonly file: string
  readonly roundMs?: number | undefined
  readonly bytesPerSecondMin?: number | undefined
}

const Progress = z.object({
  /** Last digest checked in this round; null between rounds. */
  after: DigestHex.nullable(),
  roundBeganAtWallMs: z.number(),
})
type Progress = z.infer<typeof Progress>

export class Scrubber implements AsyncDisposable {
  readonly #deps: ScrubberDeps
  readonly #options: ScrubberOptions
  readonly #suspects = new Set<Digest>()
  #progress: Progress
  #debtBytes = 0
  readonly #scrubbing: BackgroundTask
  readonly #rechecking: BackgroundTask
  readonly #saving: BackgroundTask

  constructor(deps: ScrubberDeps, options: ScrubberOptions) {
    this.#deps = deps
    this.#options = options
    this.#progress = readProgress(options.file) ?? {
      after: null,
      roundBeganAtWallMs: -Infinity,
    }
    const { tasks } = deps
    this.#scrubbing = tasks.start('blob-scrub', (signal) => this.#scrub(signal), {
      afterMs: Math.max(START_MS, this.#progress.after === null ? this.#restMs() : 0),
    })
    const onDemand = { afterMs: Infinity }
    this.#rechecking = tasks.start(
      'blob-recheck',
      (signal) => this.#checkSuspects(signal),
      onDemand,
    )
    this.#saving = tasks.start('scrub-progress', () => this.#save(), onDemand)
  }

  /** Queues a possibly corrupt blob for an immediate check. */
  suspect(digest: Digest): void {
    if (this.#suspects.size < SUSPECTS_MAX) this.#suspects.add(digest)
    this.#rechecking.retryNow()
  }

  /** A blob that cannot be checked stays a suspect, and does not hold up the others. */
  async #checkSuspects(signal: AbortSignal): Promise<void> {
    const errors: unknown[] = []
    for (const digest of Array.from(this.#suspects)) {
      signal.throwIfAborted()
      this.#suspects.delete(digest)
      try {
        await this.#deps.checkNow(digest)
      } catch (error) {
        this.#suspects.add(digest)
        errors.push(error)
      }
    }
    if (errors.length > 0) throw errors[0]
  }

  /** Scrubs until the progress is due to be saved, and returns the delay before scrubbing continues. */
  async #scrub(signal: AbortSignal): Promise<number> {
    const { clock, log, index } = this.#deps
    if (this.#progress.after === null)
      this.#progress = { after: null, roundBeganAtWallMs: clock.wallMs() }
    const saveAtMs = clock.nowMs() + SAVE_MS
    for (;;) {
      const [batch] = await firstOf(index.scan(afterOf(this.#progress)))
      if (batch === undefined) break
      for (const [digest, { sizeBytes }] of batch) {
        await this.#deps
          .check(digest, (bytes) => this.#pace(bytes, signal))
          .catch(() => {
            signal.throwIfAborted()
            this.suspect(digest)
          })
        await this.#pace(Math.max(0, FILE_COST_BYTES - sizeBytes), signal)
        this.#progress = { ...this.#progress, after: digest }
        if (clock.nowMs() < saveAtMs) continue
        this.#saving.wake()
        return 0
      }
    }
    this.#progress = { ...this.#progress, after: null }
    this.#saving.wake()
    log.info({ ...index.stats() }, 'all blobs were checked')
    return this.#restMs()
  }

  /** Returns the time until the next round; never more than one round, even if the clock was set back. */
  #restMs(): number {
    const sinceMs = this.#deps.clock.wallMs() - this.#progress.roundBeganAtWallMs
    return Math.max(BURST_MS, (this.#options.roundMs ?? ROUND_MS) - Math.max(0, sinceMs))
  }

  async #pace(bytes: number, signal: AbortSignal): Promise<void> {
    const { clock, index } = this.#deps
    const { roundMs = ROUND_MS, bytesPerSecondMin = BYTES_PER_SECOND_MIN } = this.#options
    signal.throwIfAborted()
    this.#debtBytes += bytes
    const stats = index.stats()
    const costBytes = stats.bytes + stats.count * FILE_COST_BYTES
    const bytesPerMs = Math.max(bytesPerSecondMin / 1000, costBytes / roundMs)
    if (this.#debtBytes < bytesPerMs * BURST_MS) return
    const debtBytes = this.#debtBytes
    this.#debtBytes = 0
    await sleep(clock, debtBytes / bytesPerMs, signal)
  }

  async #save(): Promise<void> {
    const { roundBeganAtWallMs } = this.#progress
    if (roundBeganAtWallMs === -Infinity) return
    await replaceFileAsync(this.#options.file, `${JSON.stringify(this.#progress)}\n`)
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(
      [this.#scrubbing, this.#rechecking, this.#saving].map((task) => task[Symbol.asyncDispose]()),
    )
    // The store must close cleanly even so. The next start only checks some blobs again.
    await this.#save().catch((error: unknown) =>
      this.#deps.log.warn({ err: error }, 'the progress of scrubbing was not saved'),
    )
  }
}

async function firstOf<T>(items: AsyncGenerator<T>): Promise<T[]> {
  for await (const item of items) return [item]
  return []
}

const afterOf = ({ after }: Progress): { after?: Digest } => (after === null ? {} : { after })

function readProgress(file: string): Progress | undefined {
  try {
    return Progress.parse(JSON.parse(readFileSync(file, 'utf8')))
  } catch (error) {
    // A missing or corrupt file starts a new round.
    if (hasCode(error, 'ENOENT') || error instanceof SyntaxError || error instanceof z.ZodError)
      return undefined
    throw error
  }
}
