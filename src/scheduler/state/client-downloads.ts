/**
 * Knows which outputs of ended requests their clients have yet to download. A client says so by its reports. They are
 * not journaled, since each client repeats them. All guesses about clients that send none are here too.
 */
import { BoundedMap } from '../../base/bounded-map.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { blobOf, type Entry } from '../../wire/core/tree.ts'
import { DOWNLOAD_SILENCE_MS_MAX, type DownloadReport } from '../../wire/jobs/download-report.ts'
import type { EventTime } from './events.ts'
import type { Request } from './model.ts'
import type { State } from './state.ts'

const DOWNLOADS_MAX = 10_000
/** A client that is stuck must not keep the stores full for ever. */
const DOWNLOAD_HELD_MS_MAX = 3_600_000

/** Without reports: the time in which the cancelled jobs of a failed request stop storing their outputs. */
const GUESSED_CANCELLING_MS = 3_000
/** Without reports: the time in which a client downloads its outputs. */
const GUESSED_DOWNLOAD_MS = 600_000

interface Download {
  readonly request: string
  /** The last report while the request was active, or else the first. */
  readonly sinceMs: number
  readonly untilMs: number
  readonly written: Set<Digest>
}

function* wantedOutputsOf({ steps }: Request): Generator<Entry> {
  for (const { isWanted, outputs } of steps.values())
    if (isWanted) yield* Object.values(outputs ?? {})
}

const hasOutputs = ({ state }: Request): boolean => state === 'done' || state === 'failed'

export class ClientDownloads {
  /** When the next download may expire. */
  nextDeadlineMs = Number.POSITIVE_INFINITY
  readonly #state: State
  readonly #time: () => EventTime
  readonly #downloads = new BoundedMap<string, Download>(DOWNLOADS_MAX)

  constructor(state: State, time: () => EventTime) {
    this.#state = state
    this.#time = time
  }

  report(id: string, { client, written = [], isLast = false }: DownloadReport): void {
    const key = `${id} ${client}`
    const request = this.#state.requests.get(id)
    if (request === undefined || isLast) return void this.#downloads.delete(key)
    const { nowMs } = this.#time()
    const before = request.state === 'active' ? undefined : this.#downloads.get(key)
    const download = {
      request: id,
      sinceMs: before?.sinceMs ?? nowMs,
      untilMs: nowMs + DOWNLOAD_SILENCE_MS_MAX,
      written: before?.written ?? new Set<Digest>(),
    }
    // Only outputs count, so that a client cannot fill the set.
    const isWritten = new Set(written)
    for (const entry of isWritten.size === 0 ? [] : wantedOutputsOf(request))
      if (entry.kind !== 'symlink' && isWritten.has(entry.digest))
        download.written.add(entry.digest)
    this.#downloads.setNewest(key, download)
    this.nextDeadlineMs = Math.min(this.nextDeadlineMs, download.untilMs)
  }

  tick(): void {
    const { nowMs } = this.#time()
    if (nowMs < this.nextDeadlineMs) return
    for (const [key, { untilMs }] of this.#downloads)
      if (untilMs <= nowMs) this.#downloads.delete(key)
    // The reports are in the order of their times.
    this.nextDeadlineMs = this.#downloads.values().next().value?.untilMs ?? Number.POSITIVE_INFINITY
  }

  /** Yields the outputs that reporting clients hold. Their stores get room again without any job. */
  *held(): Generator<Entry> {
    const { nowMs } = this.#time()
    for (const { request: id, sinceMs, written } of this.#downloads.values()) {
      const request = this.#state.requests.get(id)
      if (!request || !hasOutputs(request) || nowMs - sinceMs >= DOWNLOAD_HELD_MS_MAX) continue
      for (const entry of wantedOutputsOf(request)) {
        const blob = blobOf(entry)
        if (blob !== undefined && !written.has(blob.digest)) yield entry
      }
    }
  }

  get isAnyHeld(): boolean {
    return this.held().next().done !== true
  }

  /** Yields the outputs of requests that have just failed, for clients that do not report. */
  *guessed(nowWallMs: number): Generator<Entry> {
    for (const request of this.#state.finished) {
      const { state, takesCopy, endedAtWall = 0, wire } = request
      if (state !== 'failed' || wire.keepGoing || !takesCopy) continue
      if (Math.abs(nowWallMs - endedAtWall) < GUESSED_CANCELLING_MS) yield* wantedOutputsOf(request)
    }
  }

  /** Returns how long a full store should get no copies of a request that ends now, if nothing holds its outputs there. */
  pauseOfCopiesMs({ wire }: Request): number | undefined {
    const isHeld = this.#downloads.values().some(({ request }) => request === wire.id)
    return isHeld ? undefined : GUESSED_DOWNLOAD_MS
  }
}
