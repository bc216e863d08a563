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

const HELD_REQUESTS_MAX = 10_000
const CLIENTS_PER_REQUEST_MAX = 8
/** Limits the digests that a client can report as written. */
const WRITTEN_PER_STEP_MAX = 4
/** From the end of the request. A client that is stuck must not keep the stores full for ever. */
const DOWNLOAD_HELD_MS_MAX = 3_600_000

/** Without reports: the time in which the cancelled jobs of a failed request stop storing their outputs. */
const GUESSED_CANCELLING_MS = 3_000
/** Without reports: the time in which a client downloads its outputs. */
const GUESSED_DOWNLOAD_MS = 600_000

interface Download {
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
  /** By request, and then by client. Both are in the order of their last reports. */
  readonly #downloads = new BoundedMap<string, BoundedMap<string, Download>>(HELD_REQUESTS_MAX)

  constructor(state: State, time: () => EventTime) {
    this.#state = state
    this.#time = time
  }

  report(id: string, { client, written = [], isLast = false }: DownloadReport): void {
    const request = this.#state.requests.get(id)
    const clients =
      this.#downloads.get(id) ?? new BoundedMap<string, Download>(CLIENTS_PER_REQUEST_MAX)
    if (request === undefined || isLast) {
      clients.delete(client)
      if (clients.size === 0) this.#downloads.delete(id)
      return
    }
    // A request that runs again may make the same outputs.
    const before = request.state === 'active' ? undefined : clients.get(client)
    const download = {
      untilMs: this.#time().nowMs + DOWNLOAD_SILENCE_MS_MAX,
      written: before?.written ?? new Set<Digest>(),
    }
    for (const digest of written)
      if (download.written.size < request.steps.size * WRITTEN_PER_STEP_MAX)
        download.written.add(digest)
    clients.setNewest(client, download)
    this.#downloads.setNewest(id, clients)
    this.nextDeadlineMs = Math.min(this.nextDeadlineMs, download.untilMs)
  }

  tick(): void {
    const { nowMs } = this.#time()
    if (nowMs < this.nextDeadlineMs) return
    this.nextDeadlineMs = Number.POSITIVE_INFINITY
    for (const [id, clients] of this.#downloads) {
      for (const [client, { untilMs }] of clients)
        if (untilMs <= nowMs) clients.delete(client)
        else this.nextDeadlineMs = Math.min(this.nextDeadlineMs, untilMs)
      if (clients.size === 0) this.#downloads.delete(id)
    }
  }

  /** Yields the outputs that reporting clients hold, other than the client `except`. That space returns without any job. */
  *held(except?: string): Generator<Entry> {
    const { wallMs } = this.#time()
    for (const [id, clients] of this.#downloads) {
      const request = this.#state.requests.get(id)
      if (request === undefined || !hasOutputs(request)) continue
      if (Math.abs(wallMs - (request.endedAtWall ?? 0)) >= DOWNLOAD_HELD_MS_MAX) continue
      const downloads = [...clients].flatMap(([client, one]) => (client === except ? [] : [one]))
      for (const entry of downloads.length === 0 ? [] : wantedOutputsOf(request)) {
        const blob = blobOf(entry)
        if (blob && downloads.some(({ written }) => !written.has(blob.digest))) yield entry
      }
    }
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
    return this.#downloads.has(wire.id) ? undefined : GUESSED_DOWNLOAD_MS
  }
}
