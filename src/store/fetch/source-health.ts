/**
 * Tracks each source's latency, throughput and failures in memory. Sources that sent corrupt data are banned for a
 * while; those that failed are tried last. Pure: time is passed in.
 */
import { backoffMs } from '../../base/backoff.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import type { Random } from '../../base/random.ts'
import type { BlobSource, SourceError } from '../blob-source.ts'

const BAN_MS = 10 * 60_000
const BAN_MS_MAX = 24 * 3600_000
const BACKOFF = { firstMs: 1_000, maxMs: 60_000 }
const SOURCES_MAX = 10_000
/** Maximum delay before a hedged request, however slow the source usually is. */
export const HEDGE_MS_MAX = 250
/** Minimum delay before a hedged request. Less would double the load on every hiccup. */
const HEDGE_MS_MIN = 25
/** Number of consecutive losses to a hedged request after which a source is suspended. */
const OUTRUN_MAX = 3
/** Weight of the newest sample in the moving averages. */
const NEWEST_SHARE = 0.3
/** A throughput sample ends after this many bytes, or after HEDGE_MS_MAX of waiting. */
const RATE_SAMPLE_BYTES = 1024 * 1024
/** Sources below this fraction of the best rate are tried after the others. */
const FAR_SLOWER = 1 / 4
/** Sources below this success rate are tried after the others, until UNRELIABLE_MS after their last failure. */
const DELIVERED_MIN = 1 / 2
const UNRELIABLE_MS = 5 * 60_000
/** A failed peer that never delivered a blob still counts as unreachable for this long after its backoff ends. */
const CLOSED_MS = 30_000

interface Health {
  asks: number
  hits: number
  wrong: number
  broken: number
  /** Moving average of the fraction of blobs delivered intact. */
  delivered: number
  failedAtMs: number
  bytes: number
  firstByteMs: number | undefined
  bytesPerS: number | undefined
  /** Bytes received in the current throughput sample. */
  sampleBytes: number
  sampleMs: number
  lies: number
  bannedUntilMs: number
  failuresInRow: number
  /** Whether `failuresInRow` counts more than slow responses. */
  hasJustFailed: boolean
  outrunInRow: number
  suspendedUntilMs: number
  reason: string
}

export interface SourceReport {
  readonly state: 'ok' | 'suspended' | 'untried'
  /** The error of the last request, if it failed. */
  readonly reason: string | undefined
  readonly suspendedMs: number
  readonly firstByteMs: number | undefined
  readonly bytesPerS: number | undefined
  /** Number of blob requests. */
  readonly asks: number
  /** Number of blobs delivered intact. */
  readonly hits: number
  /** Number of responses with invalid data. */
  readonly wrong: number
  /** Number of failed or truncated transfers. */
  readonly broken: number
  readonly bytes: number
}

export class SourceHealth {
  readonly #random: Random
  readonly #health = new BoundedMap<string, Health>(SOURCES_MAX)
  #failureCount = 0

  constructor(deps: { readonly random: Random }) {
    this.#random = deps.random
  }

  /** Total failures, stalls and invalid responses since startup. */
  get failureCount(): number {
    return this.#failureCount
  }

  noteAsked(source: BlobSource): void {
    this.#touch(source.name).asks++
  }

  /** Records that the source delivered a blob intact. */
  noteHit(source: BlobSource): void {
    const health = this.#touch(source.name)
    health.hits++
    health.delivered = averaged(health.delivered, 1)
    this.noteGood(source)
  }

  /** Records a failed or truncated transfer. */
  noteBroken(source: BlobSource, { reason, message }: SourceError, nowMs: number): void {
    if (reason !== 'wrong') this.#touch(source.name).broken++
    this.note(source, reason, nowMs, message)
  }

  /** Records a response's latency. `hasIt` is false if the source lacks the blob. */
  noteAnswer(source: BlobSource, afterMs: number, hasIt: boolean): void {
    const health = this.#touch(source.name)
    health.firstByteMs = averaged(health.firstByteMs, afterMs)
    health.outrunInRow = 0
    // "Not found" is a healthy response too.
    if (!hasIt) this.noteGood(source)
  }

  /** Records received bytes. `waitedMs` is undefined for the first bytes of a response. */
  noteBytes(source: BlobSource, byteCount: number, waitedMs: number | undefined): void {
    const health = this.#touch(source.name)
    health.bytes += byteCount
    if (waitedMs === undefined) return
    health.sampleBytes += byteCount
    health.sampleMs += waitedMs
    if (health.sampleBytes < RATE_SAMPLE_BYTES && health.sampleMs < HEDGE_MS_MAX) return
    const rate = (health.sampleBytes * 1000) / Math.max(1, health.sampleMs)
    health.bytesPerS = averaged(health.bytesPerS, rate)
    health.sampleBytes = 0
    health.sampleMs = 0
  }

  /** Records that the source lost to a hedged request after `silentMs` without a response. */
  noteOutrun(source: BlobSource, silentMs: number, nowMs: number): void {
    const health = this.#touch(source.name)
    health.firstByteMs = averaged(health.firstByteMs, silentMs)
    health.outrunInRow++
    if (silentMs >= HEDGE_MS_MAX)
      this.note(source, 'slow', nowMs, `gave nothing for ${silentMs} ms`)
    else if (health.outrunInRow >= OUTRUN_MAX)
      this.note(source, 'slow', nowMs, `others were faster ${health.outrunInRow} times in a row`)
  }

  /** Records a failure. Invalid data bans the source for 10 minutes, doubling each time; other failures cause a backoff. */
  note(
    source: BlobSource,
    reason: SourceError['reason'] | 'slow',
    nowMs: number,
    text: string = REASONS[reason],
  ): void {
    const health = this.#touch(source.name)
    this.#failureCount++
    health.reason = text.slice(0, 200)
    if (reason !== 'slow') {
      health.delivered = averaged(health.delivered, 0)
      health.failedAtMs = nowMs
      health.hasJustFailed = true
    }
    if (reason === 'wrong') {
      health.wrong++
      health.bannedUntilMs = nowMs + Math.min(BAN_MS * 2 ** health.lies, BAN_MS_MAX)
      health.lies = Math.min(health.lies + 1, 20)
    } else {
      health.failuresInRow = Math.min(health.failuresInRow + 1, 20)
      health.suspendedUntilMs = nowMs + backoffMs(this.#random, health.failuresInRow, BACKOFF)
    }
  }

  /** Resets the source's backoff after a valid response. Does not lift a ban. */
  noteGood(source: BlobSource): void {
    const health = this.#health.get(source.name)
    if (health === undefined) return
    health.failuresInRow = 0
    health.hasJustFailed = false
    health.suspendedUntilMs = 0
  }

  isBanned(source: BlobSource, nowMs: number): boolean {
    return (this.#health.get(source.name)?.bannedUntilMs ?? 0) > nowMs
  }

  /** Returns whether the source's last request failed. */
  isDoubtful(source: BlobSource): boolean {
    return (this.#health.get(source.name)?.failuresInRow ?? 0) > 0
  }

  /** Returns whether the source has failed, not just been slow, since its last valid response. */
  hasJustFailed(source: BlobSource): boolean {
    return this.#health.get(source.name)?.hasJustFailed === true
  }

  /** Returns whether the source has failed, not just been slow, and has never delivered bytes. */
  hasOnlyFailed(source: BlobSource): boolean {
    const hasFailed = (this.#health.get(source.name)?.delivered ?? 1) < 1
    return hasFailed && this.isDoubtful(source) && !this.hasGiven(source)
  }

  /** Returns whether the source is probably unreachable, e.g. firewalled, and should be tried after the others. */
  isClosed(source: BlobSource, nowMs: number): boolean {
    const untilMs = this.#health.get(source.name)?.suspendedUntilMs ?? 0
    const isUnproved = source.kind === 'peer' && !this.hasGiven(source)
    return this.isDoubtful(source) && nowMs < untilMs + (isUnproved ? CLOSED_MS : 0)
  }

  /** Returns whether the source has ever delivered bytes. */
  hasGiven(source: BlobSource): boolean {
    return (this.#health.get(source.name)?.bytes ?? 0) > 0
  }

  /** Returns how long to wait for the source before also trying the next. */
  hedgeMs(source: BlobSource): number {
    const usualMs = this.#health.get(source.name)?.firstByteMs
    if (usualMs === undefined) return HEDGE_MS_MAX
    return Math.min(HEDGE_MS_MAX, Math.max(HEDGE_MS_MIN, 2 * usualMs))
  }

  /** Returns the timeout for an optional query; `limitMs` if the source's latency is unknown. */
  patienceMs(source: BlobSource, limitMs: number): number {
    const usualMs = this.#health.get(source.name)?.firstByteMs ?? limitMs
    return Math.min(limitMs, Math.max(HEDGE_MS_MAX, 2 * usualMs))
  }

  bytesPerS(source: BlobSource): number | undefined {
    return this.#health.get(source.name)?.bytesPerS
  }

  /** Deduplicates sources and moves slow or unreliable ones to the end of `first`. Suspended sources go in `last`. */
  inOrder(
    sources: readonly BlobSource[],
    nowMs: number,
  ): { readonly first: BlobSource[]; readonly last: BlobSource[] } {
    const unique = [...new Map(sources.map((source) => [source.name, source])).values()]
    const isLast = (source: BlobSource): boolean =>
      (this.#health.get(source.name)?.suspendedUntilMs ?? 0) > nowMs
    const first = unique.filter((source) => !isLast(source))
    const best = Math.max(0, ...first.map((source) => this.bytesPerS(source) ?? 0))
    const isWorse = (source: BlobSource): boolean =>
      (this.bytesPerS(source) ?? Infinity) < best * FAR_SLOWER ||
      this.#isUnreliable(source, nowMs) ||
      this.isClosed(source, nowMs)
    return {
      first: [...first.filter((source) => !isWorse(source)), ...first.filter(isWorse)],
      last: unique.filter(isLast),
    }
  }

  #isUnreliable(source: BlobSource, nowMs: number): boolean {
    const health = this.#health.get(source.name)
    if (health === undefined) return false
    return health.delivered < DELIVERED_MIN && nowMs - health.failedAtMs < UNRELIABLE_MS
  }

  report(source: BlobSource, nowMs: number): SourceReport {
    const health = this.#health.get(source.name)
    const untilMs = Math.max(health?.bannedUntilMs ?? 0, health?.suspendedUntilMs ?? 0)
    const isSuspended = untilMs > nowMs
    return {
      state: isSuspended ? 'suspended' : health === undefined ? 'untried' : 'ok',
      reason: isSuspended || this.isDoubtful(source) ? health?.reason : undefined,
      suspendedMs: isSuspended ? untilMs - nowMs : 0,
      firstByteMs: health?.firstByteMs,
      bytesPerS: health?.bytesPerS,
      asks: health?.asks ?? 0,
      hits: health?.hits ?? 0,
      wrong: health?.wrong ?? 0,
      broken: health?.broken ?? 0,
      bytes: health?.bytes ?? 0,
    }
  }

  #touch(name: string): Health {
    const health = this.#health.get(name) ?? {
      asks: 0,
      hits: 0,
      wrong: 0,
      broken: 0,
      delivered: 1,
      failedAtMs: 0,
      bytes: 0,
      firstByteMs: undefined,
      bytesPerS: undefined,
      sampleBytes: 0,
      sampleMs: 0,
      lies: 0,
      bannedUntilMs: 0,
      failuresInRow: 0,
      hasJustFailed: false,
      outrunInRow: 0,
      suspendedUntilMs: 0,
      reason: '',
    }
    this.#health.setNewest(name, health)
    return health
  }
}

const REASONS = {
  wrong: 'sent wrong bytes',
  stalled: 'stalled',
  failed: 'failed',
  slow: 'was far slower than another',
} as const

function averaged(before: number | undefined, newest: number): number {
  return before === undefined ? newest : before + NEWEST_SHARE * (newest - before)
}
