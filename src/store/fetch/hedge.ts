/**
 * Hedged requests: if a source is slow to respond, the next is tried too, and the first to deliver wins. See "The Tail
 * at Scale" (Dean, Barroso 2013).
 */
import { deadline, type Clock, type Timer } from '../../base/clock.ts'
import { SourceError, type BlobSource } from '../blob-source.ts'
import { asSourceError, SOURCE_LACKS_BLOB, type SourceQueue } from './source-queue.ts'
import type { SourceHealth } from './source-health.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'

interface Deps {
  readonly clock: Clock
  readonly health: SourceHealth
  /** The wait before the next source is asked too. By default, it follows the source's usual latency. */
  readonly hedgeMs?: number | undefined
}

/** A response that has started to arrive. The caller must finish or abandon `items`, then call `close`. */
export interface WinningResponse<T> {
  readonly source: BlobSource
  readonly items: AsyncIterable<T>
  close(): void
}

type Outcome<T> =
  | { readonly kind: 'begun'; readonly winning: WinningResponse<T> }
  | {
      readonly kind: 'refused'
      readonly source: BlobSource
      readonly error: SourceError | undefined
    }
  | { readonly kind: 'candidate'; readonly source: BlobSource | undefined }
  | { readonly kind: 'hedge' }

interface Running<T> {
  readonly outcome: Promise<Outcome<T>>
  readonly controller: AbortController
  readonly askedAtMs: number
}

/**
 * Returns the first source to deliver, or undefined if none does. `open` returns undefined for a miss. Losers are
 * aborted, and deprioritized if long silent; outcomes are recorded in `health`. Throws only the reason of `signal`.
 */
export async function hedgedFetch<T>(
  deps: Deps,
  sourceQueue: Pick<SourceQueue, 'next' | 'note' | 'outrun'>,
  open: (source: BlobSource, signal: AbortSignal) => Promise<AsyncIterable<T> | undefined>,
  { signal, isBlob = true }: { readonly signal: AbortSignal; readonly isBlob?: boolean },
): Promise<WinningResponse<T> | undefined> {
  const { clock, health } = deps
  const running = new Map<BlobSource, Running<T>>()
  let candidate: Promise<Outcome<T>> | undefined
  let isAtEnd = false
  let wantsNext = true
  let isOver = false
  let hedgeAtMs = Infinity
  let blocked: Promise<Outcome<T>> | undefined
  try {
    for (;;) {
      signal.throwIfAborted()
      if (wantsNext && !isAtEnd && candidate === undefined) {
        candidate = sourceQueue
          .next(
            () => clock.nowMs(),
            () => !isOver,
          )
          .then((source) => ({ kind: 'candidate', source }))
        candidate.catch(() => undefined) // Avoid an unhandled rejection: this request is not awaited once another source has won.
      }
      const waits = [...running.values()].map(({ outcome }) => outcome)
      if (candidate !== undefined) waits.push(candidate)
      if (waits.length === 0) return undefined
      if (blocked !== undefined && candidate === undefined && !isAtEnd) waits.push(blocked)
      const outcome = await raceWithAbort(
        raceWithHedge(clock, waits, candidate === undefined && !isAtEnd ? hedgeAtMs : Infinity),
        signal,
      )
      switch (outcome.kind) {
        case 'hedge':
          wantsNext = true
          break
        case 'candidate':
          candidate = undefined
          wantsNext = false
          if (outcome.source === undefined) isAtEnd = true
          else {
            if (isBlob) health.noteAsked(outcome.source)
            running.set(
              outcome.source,
              begin(deps, outcome.source, open, isBlob ? signal : undefined),
            )
            hedgeAtMs = clock.nowMs() + (deps.hedgeMs ?? health.hedgeMs(outcome.source))
            blocked = hedgeIfBlocked(outcome.source)
          }
          break
        case 'refused': {
          const { source, error } = outcome
          running.delete(source)
          wantsNext = true
          isAtEnd = false
          signal.throwIfAborted()
          sourceQueue.note(source, error?.message ?? SOURCE_LACKS_BLOB)
          if (error === undefined) break
          if (isBlob) health.noteBroken(source, error, clock.nowMs())
          else health.note(source, error.reason, clock.nowMs(), error.message)
          break
        }
        case 'begun':
          running.delete(outcome.winning.source)
          for (const [source, { askedAtMs }] of running) {
            sourceQueue.outrun(source)
            health.noteOutrun(source, clock.nowMs() - askedAtMs, clock.nowMs())
          }
          return outcome.winning
      }
    }
  } finally {
    isOver = true
    for (const { controller } of running.values())
      controller.abort(new Error('another source was faster'))
  }
}

/**
 * Returns the first response to a hedged query, and its source; undefined if no source has one. Calling again with the
 * same `sourceQueue` queries the remaining sources.
 */
export async function hedgedQuery<T>(
  deps: Deps,
  sourceQueue: SourceQueue,
  ask: (source: BlobSource, signal: AbortSignal) => Promise<T | undefined> | undefined,
  options: { readonly signal: AbortSignal; readonly limitMs: (source: BlobSource) => number },
): Promise<readonly [answer: T, source: BlobSource] | undefined> {
  const winning = await hedgedFetch(
    deps,
    sourceQueue,
    async (source, signal) => {
      const limitMs = options.limitMs(source)
      const stalled = (): SourceError =>
        new SourceError('stalled', `did not answer for ${limitMs} ms`)
      using limit = deadline(deps.clock, limitMs, stalled, signal)
      const asking = ask(source, limit.signal)
      const answer = await (asking && raceWithAbort(asking, limit.signal))
      return answer === undefined ? undefined : onlyItem(answer)
    },
    { signal: options.signal, isBlob: false },
  )
  if (winning === undefined) return undefined
  deps.health.noteGood(winning.source)
  for await (const answer of winning.items) return [answer, winning.source]
  return undefined
}

export async function* onlyItem<T>(item: T): AsyncGenerator<T> {
  yield item
}

/** Resolves if a firewall seems to block the source; otherwise never settles. */
function hedgeIfBlocked(source: BlobSource): Promise<{ readonly kind: 'hedge' }> {
  return new Promise((resolve) => {
    void source.isBlocked?.().then((is) => (is ? resolve({ kind: 'hedge' }) : undefined))
  })
}

async function raceWithHedge<T>(
  clock: Clock,
  waits: readonly Promise<Outcome<T>>[],
  hedgeAtMs: number,
): Promise<Outcome<T>> {
  let timer: Timer | undefined
  const hedge = new Promise<Outcome<T>>((resolve) => {
    if (hedgeAtMs === Infinity) return
    timer = clock.setTimer(Math.max(0, hedgeAtMs - clock.nowMs()), () => resolve({ kind: 'hedge' }))
  })
  try {
    return await Promise.race([...waits, hedge])
  } finally {
    timer?.cancel()
  }
}

/** Opens the source and waits for its first item. A query needs no `signal`, which is costly to follow: it ends with the race. */
function begin<T>(
  deps: Deps,
  source: BlobSource,
  open: (source: BlobSource, signal: AbortSignal) => Promise<AsyncIterable<T> | undefined>,
  signal: AbortSignal | undefined,
): Running<T> {
  const { clock, health } = deps
  const controller = new AbortController()
  const askedAtMs = clock.nowMs()
  const start = async (): Promise<Outcome<T>> => {
    try {
      const ending = signal ? AbortSignal.any([signal, controller.signal]) : controller.signal
      const items = await open(source, ending)
      const iterator = items?.[Symbol.asyncIterator]()
      const first = await iterator?.next()
      health.noteAnswer(source, clock.nowMs() - askedAtMs, first !== undefined)
      if (iterator === undefined || first === undefined)
        return { kind: 'refused', source, error: undefined }
      return {
        kind: 'begun',
        winning: {
          source,
          items: measured(deps, source, first, iterator),
          close: () => controller.abort(),
        },
      }
    } catch (error) {
      return { kind: 'refused', source, error: asSourceError(error) }
    }
  }
  return { outcome: start(), controller, askedAtMs }
}

/** Yields all items, recording the source's throughput in `health`. */
async function* measured<T>(
  { clock, health }: Deps,
  source: BlobSource,
  first: IteratorResult<T>,
  rest: AsyncIterator<T>,
): AsyncGenerator<T> {
  let waitedMs: number | undefined
  try {
    for (let next = first; next.done !== true;) {
      health.noteBytes(
        source,
        next.value instanceof Uint8Array ? next.value.byteLength : 0,
        waitedMs,
      )
      yield next.value
      const askedAtMs = clock.nowMs()
      next = await rest.next()
      waitedMs = clock.nowMs() - askedAtMs
    }
  } finally {
    await rest.return?.()
  }
}
