/**
 * One download, whether of a whole blob, a batch or chunks (ADR 4). It counts what its sources send, and decides which of
 * them get the credit or the blame.
 */
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import type { BlobSource, SourceError } from '../blob-source.ts'
import type { SourceHealth } from './source-health.ts'

export interface FetchedBytes {
  readonly local: number
  readonly peer: number
  readonly mirror: number
}

export function allFrom(from: keyof FetchedBytes, { size }: BlobRef): FetchedBytes {
  return { local: 0, peer: 0, mirror: 0, [from]: size }
}

interface DownloadOptions {
  readonly signal: AbortSignal
  readonly onBytes: (source: BlobSource, byteCount: number) => void
  readonly onCorrupt?: () => void
  readonly hedgeMs?: number | undefined
}

export class Download {
  readonly clock: Clock
  readonly log: Logger
  readonly health: SourceHealth
  readonly signal: AbortSignal
  readonly hedgeMs: number | undefined
  /** Bytes received so far, including those that came twice. */
  readonly receivedBytes = { peer: 0, mirror: 0 }
  readonly #options: DownloadOptions

  constructor(deps: Pick<Download, 'clock' | 'log' | 'health'>, options: DownloadOptions) {
    this.clock = deps.clock
    this.log = deps.log
    this.health = deps.health
    this.signal = options.signal
    this.hedgeMs = options.hedgeMs
    this.#options = options
  }

  noteBytes(source: BlobSource, byteCount: number): void {
    this.receivedBytes[source.kind] += byteCount
    this.#options.onBytes(source, byteCount)
  }

  /** Backs off from a source whose response failed or stalled. A repeated failure counts as the same broken transfer. */
  noteFailure(source: BlobSource, error: SourceError, { isRepeated = false } = {}): void {
    if (isRepeated) this.health.note(source, error.reason, this.clock.nowMs(), error.message)
    else this.health.noteBroken(source, error, this.clock.nowMs())
    this.log.debug({ source: source.name, err: error }, 'source broke off')
  }

  /** Credits the last of the senders of verified bytes, which finished the transfer, and returns it. */
  credit(senders: Iterable<BlobSource>): BlobSource | undefined {
    const last = [...senders].at(-1)
    if (last !== undefined) this.health.noteHit(last)
    return last
  }

  /** Bans and returns the sender of corrupt bytes. Of several senders none is banned, since any may be honest. */
  blame(senders: Iterable<BlobSource>, digest: Digest): BlobSource | undefined {
    const [only, ...others] = senders
    if (only === undefined || others.length > 0) return undefined
    this.ban([only], digest, 'sent wrong bytes')
    return only
  }

  /** Bans the routes to one holder, and asks it to check its copy, since its disk may be damaged. */
  ban(routes: readonly BlobSource[], digest: Digest, reason: string): void {
    for (const source of new Map(routes.map((route) => [route.name, route])).values()) {
      void source.complain?.(digest)
      this.health.note(source, 'wrong', this.clock.nowMs(), reason)
    }
    this.#options.onCorrupt?.()
    this.log.warn(
      { source: routes[0]?.name, digest, reason },
      'source sent wrong bytes and was banned',
    )
  }
}
