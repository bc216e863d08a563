/**
 * `GET /api/live`: live API results as server-sent events. Only changes are sent, at most once a second; a client that
 * reconnects within a minute gets the changes that it missed.
 *
 * The event `rows` has `{watch, whole, rows, gone, more}`: `watch` is the index of the query among those requested, and
 * `views/rows.ts` assembles the result once no more rows are pending. The event `beat` is a heartbeat.
 */
import type { Clock } from '../../../base/clock.ts'
import { MeshError } from '../../../base/errors.ts'
import { sha256 } from '../../../wire/core/digest.ts'
import type { Caller } from '../../trust/caller-authenticator.ts'
import { QueryPoller, type QueryPollerDeps } from './query-poller.ts'

const ROUND_MS = 1_000
const BEAT_MS = 10_000
/** Delay that coalesces related changes into one update. */
const GATHER_MS = 30
/** Minimum interval between refreshes triggered by commands, which scripts may send rapidly. */
const AGAIN_MS = 500
/** Time that an unwatched feed is kept, for browsers that reconnect or were in the background. */
const LINGER_MS = 60_000
const WATCHED_MAX = 8
const PATH_CHARS_MAX = 1_024
const FEEDS_MAX = 500
const FEEDS_BYTES_MAX = 256 * 1024 * 1024
/** Maximum number of rows per event, which keeps browsers responsive. */
const EVENT_ROWS_MAX = 500

export interface LiveQueriesDeps {
  readonly clock: Clock
  readonly questionsOf: (by: Caller) => Omit<QueryPollerDeps, 'clock'>
}

interface Watched {
  readonly poller: QueryPoller
  /** Unique id of this feed instance, used to detect cursors from an earlier instance. */
  readonly epoch: string
}

interface Place {
  readonly watched: Watched
  seq: number
}

export class LiveQueries {
  readonly #deps: LiveQueriesDeps
  readonly #watched = new Map<string, Watched>()
  #epoch: number
  #againMs = Number.NEGATIVE_INFINITY
  /** Callbacks that end each client's pause between updates. */
  readonly #hurries = new Set<() => void>()

  constructor(deps: LiveQueriesDeps) {
    this.#deps = deps
    this.#epoch = deps.clock.wallMs()
  }

  /** Streams changes to `paths`, resuming after event id `last`. Throws MESH0210 and MESH0605. */
  open(
    paths: readonly string[],
    by: Caller,
    last: string,
    signal: AbortSignal,
  ): AsyncIterable<Uint8Array> {
    const wrong = paths.find((path) => !path.startsWith('/api/') || path.length > PATH_CHARS_MAX)
    if (paths.length === 0 || paths.length > WATCHED_MAX || wrong !== undefined)
      throw new MeshError(
        'MESH0210',
        `watch is a path below /api/, and there are 1 to ${WATCHED_MAX} of them`,
      )
    const known = last.split(',')
    const places = paths.map((path, at): Place => {
      const watched = this.#find(path, by)
      const [epoch, seq] = (known[at] ?? '').split('.')
      return { watched, seq: epoch === watched.epoch ? Number(seq) || 0 : 0 }
    })
    return this.#tell(places, signal)
  }

  /** Refreshes all watched feeds after a command, so that its effect appears promptly. */
  lookAgain(): void {
    const nowMs = this.#deps.clock.nowMs()
    if (nowMs - this.#againMs < AGAIN_MS) return
    this.#againMs = nowMs
    for (const { poller } of this.#watched.values()) if (poller.isWatched) poller.lookAgain()
    for (const hurry of this.#hurries) hurry()
  }

  /** Returns the feed for this path and credential, creating it if needed. */
  #find(path: string, by: Caller): Watched {
    const who = by.proof === undefined ? JSON.stringify(by.principal) : sha256(by.proof)
    const key = `${who} ${path}`
    const known = this.#watched.get(key)
    if (known !== undefined) return known
    this.#checkRoom()
    const { clock, questionsOf } = this.#deps
    const poller = new QueryPoller({ clock, ...questionsOf(by) }, path)
    const watched = { poller, epoch: (this.#epoch += 1).toString(36) }
    this.#watched.set(key, watched)
    return watched
  }

  #checkRoom(): void {
    const isFull = (): boolean => {
      let sizeBytes = 0
      for (const { poller } of this.#watched.values()) sizeBytes += poller.changes.sizeBytes
      return this.#watched.size >= FEEDS_MAX || sizeBytes > FEEDS_BYTES_MAX
    }
    if (!isFull()) return
    for (const [key, { poller }] of this.#watched) if (!poller.isWatched) this.#watched.delete(key)
    if (isFull())
      throw new MeshError('MESH0605', 'too many browsers watch different things at this node', {
        hints: ['close some, or open the dashboard of another node'],
      })
  }

  async *#tell(places: readonly Place[], signal: AbortSignal): AsyncIterable<Uint8Array> {
    const { clock } = this.#deps
    using stack = new DisposableStack()
    let wake = (): void => undefined
    let isChanged = true
    const onChange = (): void => {
      isChanged = true
      wake()
    }
    for (const { watched } of places)
      stack.use(
        watched.poller.watch(onChange, {
          lingerMs: LINGER_MS,
          onIdle: () => this.#forget(watched),
        }),
      )
    signal.addEventListener('abort', onChange, { once: true })
    stack.defer(() => signal.removeEventListener('abort', onChange))
    let hurry = (): void => undefined
    const onHurry = (): void => hurry()
    this.#hurries.add(onHurry)
    stack.defer(() => this.#hurries.delete(onHurry))
    /** Sleeps for `ms`; with `isWoken`, a change ends the sleep early. */
    const pause = (ms: number, isWoken: boolean): Promise<void> =>
      new Promise((resolve) => {
        if (signal.aborted) {
          resolve()
          return
        }
        const timer = clock.setTimer(ms, resolve)
        hurry = () => {
          timer.cancel()
          resolve()
        }
        wake = () => {
          if (isWoken || signal.aborted) hurry()
        }
      })
    yield Buffer.from(`retry: ${ROUND_MS}\n\n`)
    while (!signal.aborted) {
      isChanged = false
      const isBeginning = places.some(({ seq }) => seq === 0)
      let hasTold = false
      for (const event of newsOf(places)) {
        hasTold = true
        yield Buffer.from(event)
      }
      // Do not throttle until every query has sent its first result.
      if (hasTold && !isBeginning) await pause(ROUND_MS, false)
      if (isChanged || signal.aborted) continue
      await pause(BEAT_MS, true)
      if (isChanged) await pause(GATHER_MS, false)
      else yield Buffer.from(`event: beat\ndata: ${clock.wallMs()}\n\n`)
    }
  }

  #forget(watched: Watched): void {
    for (const [key, other] of this.#watched) if (other === watched) this.#watched.delete(key)
  }
}

function* newsOf(places: readonly Place[]): Generator<string> {
  for (const [at, place] of places.entries()) {
    const { poller } = place.watched
    const { seq: lastSeq } = poller.changes
    if (lastSeq === place.seq) continue
    const { isWhole, rows, gone } = poller.changes.since(place.seq)
    for (let from = 0; from === 0 || from < rows.length; from += EVENT_ROWS_MAX) {
      const piece = rows.slice(from, from + EVENT_ROWS_MAX)
      const isLast = from + EVENT_ROWS_MAX >= rows.length
      place.seq = isLast ? lastSeq : (piece.at(-1)?.[2] ?? 0)
      const id = places.map(({ watched, seq }) => `${watched.epoch}.${seq}`).join(',')
      const told = piece.map(([key, json]) => `${JSON.stringify(key)}:${json}`).join(',')
      const head = `"watch":${at},"whole":${isWhole && from === 0}`
      const tail = `"gone":${JSON.stringify(isLast ? gone : [])},"more":${!isLast}`
      yield `id: ${id}\nevent: rows\ndata: {${head},"rows":{${told}},${tail}}\n\n`
    }
  }
}
