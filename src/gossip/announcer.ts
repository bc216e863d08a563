/**
 * Announces this node's blobs to its index node, so that peers can find them. Only tree roots and large blobs are
 * announced; small blobs are found through their root.
 *
 * Changes are batched. Announcements are renewed by fingerprint, so a reconnect costs one message if nothing changed.
 */
import type { Logger } from 'pino'
import { backoffMs } from '../base/backoff.ts'
import { deadline, type Clock, type Timer } from '../base/clock.ts'
import { MeshError } from '../base/errors.ts'
import type { Random } from '../base/random.ts'
import { BoundedMap } from '../base/bounded-map.ts'
import {
  ANNOUNCE_BYTES_MIN,
  ANNOUNCED_BLOBS_MAX,
  ANNOUNCEMENT_TTL_MS,
  type BlobAnnouncementAck,
  type BlobAnnouncement,
} from '../wire/core/announcement.ts'
import type { BlobRef, Digest } from '../wire/core/digest.ts'
import { AnnouncedSet } from './announced-set.ts'
import { BatchDelay } from '../base/batch-delay.ts'

/** Minimum interval between announcements. */
export const ANNOUNCE_INTERVAL_MS_MIN = 250
/** Batching delay once the index node is up to date. Harmless, since the coordinator already knows job outputs. */
export const ANNOUNCE_BATCH_MS = 1_000
const ANNOUNCE_BATCH_MS_MAX = 4_000
const RENEW_MS = ANNOUNCEMENT_TTL_MS / 4
/** Maximum wait for the index node to confirm announcements, since it may be offline. */
const KNOWN_MS_MAX = 2_000
/** Response timeout. It is long because the index node applies a burst of announcements gradually. */
const ANSWER_MS = 120_000
const BACKOFF = { firstMs: 1_000, maxMs: 60_000 }

interface AnnouncerDeps {
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
  readonly send: (
    announcement: BlobAnnouncement,
    signal: AbortSignal,
  ) => Promise<BlobAnnouncementAck>
}

interface Session {
  readonly indexNode: string
  readonly set: AnnouncedSet
  readonly delay: BatchDelay
  /** No announcement is sent before this time. */
  pacedUntilMs: number
  renewAtMs: number
  failures: number
  retryAtMs: number
  isSending: boolean
}

export class Announcer implements Disposable {
  readonly #deps: AnnouncerDeps
  /** Announced digests, oldest first. */
  readonly #digests = new BoundedMap<Digest, true>(ANNOUNCED_BLOBS_MAX, (digest) =>
    this.#drop(digest),
  )
  /** The digests of `addOld`, newest first. They are withdrawn before all others. */
  readonly #old: Digest[] = []
  readonly #isOld = new Set<Digest>()
  #session: Session | undefined
  readonly #lifetime = new AbortController()
  /** Callbacks to run once the index node is up to date. */
  #waiting: (() => void)[] = []
  #timer: Timer | undefined
  #timerAtMs = Number.POSITIVE_INFINITY
  /** Total announcements and digests sent. */
  readonly counts = { messages: 0, digests: 0 }

  constructor(deps: AnnouncerDeps) {
    this.#deps = deps
  }

  /**
   * Announces a blob. A `root` may be requested directly: an output, a source or a log. Beyond ANNOUNCED_BLOBS_MAX, the
   * oldest blobs are withdrawn.
   */
  add(digest: Digest, size: number, kind: 'root' | 'nested'): void {
    if (kind === 'nested' && size < ANNOUNCE_BYTES_MIN) return
    this.#isOld.delete(digest)
    while (this.#isFull && !this.#digests.has(digest)) {
      const oldest = this.#old.pop()
      if (oldest === undefined) break
      if (this.#isOld.has(oldest)) this.#drop(oldest)
    }
    this.#place(digest)
    this.#arm()
  }

  /**
   * Announces blobs that were stored before this process started, given newest first. They never
   * delay or displace other blobs. Returns whether there is room for more.
   */
  addOld(blobs: readonly BlobRef[]): boolean {
    for (const { digest } of blobs) {
      if (this.#isFull || this.#digests.has(digest)) continue
      this.#old.push(digest)
      this.#isOld.add(digest)
      this.#place(digest)
    }
    this.#arm()
    return !this.#isFull
  }

  get #isFull(): boolean {
    return this.#digests.size >= ANNOUNCED_BLOBS_MAX
  }

  /** Whether the blob is among those to announce. The index node may not know it yet. */
  has(digest: Digest): boolean {
    return this.#digests.has(digest)
  }

  /**
   * Announces roots without the batching delay, and resolves like `known`. A lookup finds a blob as soon as it is added,
   * but before that time only by a search of all nodes.
   */
  publish(roots: readonly BlobRef[]): Promise<void> {
    for (const { digest, size } of roots) this.add(digest, size, 'root')
    return this.known()
  }

  /** Resolves when the index node is up to date but for a backlog of old blobs, or after KNOWN_MS_MAX. */
  async known(): Promise<void> {
    if (this.#isKnown) return
    const { promise, resolve } = Promise.withResolvers<void>()
    this.#waiting.push(resolve)
    if (this.#session !== undefined) this.#session.pacedUntilMs = 0
    this.#arm()
    const limit = this.#deps.clock.setTimer(KNOWN_MS_MAX, resolve)
    await promise
    limit.cancel()
  }

  get #isKnown(): boolean {
    return this.#session?.set.hasUrgentNews !== true
  }

  /** Withdraws blobs that were evicted or found corrupt. */
  forget(digests: Iterable<Digest>): void {
    for (const digest of digests) this.#drop(digest)
    this.#arm()
  }

  /**
   * Syncs with the index node as soon as it connects, even with nothing to announce: it may hold records from before
   * this node restarted.
   */
  reached(indexNode: string): void {
    const session = this.#session?.indexNode === indexNode ? this.#session : this.#begin(indexNode)
    session.failures = 0
    session.retryAtMs = 0
    session.renewAtMs = 0
    session.pacedUntilMs = Math.min(
      session.pacedUntilMs,
      this.#deps.clock.nowMs() + ANNOUNCE_INTERVAL_MS_MIN,
    )
    this.#arm()
  }

  [Symbol.dispose](): void {
    this.#timer?.cancel()
    this.#lifetime.abort(new MeshError('MESH0108', 'the node is stopping'))
    this.#session = undefined
  }

  #place(digest: Digest): void {
    this.#digests.set(digest, true)
    this.#offer(digest)
  }

  #offer(digest: Digest): void {
    if (this.#isOld.has(digest)) this.#session?.set.addOld(digest)
    else this.#session?.set.add(digest)
  }

  #drop(digest: Digest): void {
    if (this.#digests.delete(digest)) this.#session?.set.remove(digest)
    this.#isOld.delete(digest)
  }

  /** Nothing is withdrawn from the previous index node, since its records expire. */
  #begin(indexNode: string): Session {
    const session = {
      indexNode,
      set: new AnnouncedSet(),
      delay: new BatchDelay({ minMs: ANNOUNCE_BATCH_MS, maxMs: ANNOUNCE_BATCH_MS_MAX }),
      pacedUntilMs: 0,
      renewAtMs: 0,
      failures: 0,
      retryAtMs: 0,
      isSending: false,
    }
    this.#session = session
    for (const digest of this.#digests.keys()) this.#offer(digest)
    return session
  }

  #dueAtMs(session: Session): number {
    if (session.isSending) return Number.POSITIVE_INFINITY
    const dueAtMs = session.set.hasNews ? 0 : session.renewAtMs
    return Math.max(dueAtMs, session.retryAtMs, session.pacedUntilMs)
  }

  #arm(): void {
    if (this.#session === undefined) return
    const nextAtMs = this.#dueAtMs(this.#session)
    if (nextAtMs >= this.#timerAtMs) return
    this.#timer?.cancel()
    this.#timerAtMs = nextAtMs
    const { clock } = this.#deps
    this.#timer = clock.setTimer(Math.max(0, nextAtMs - clock.nowMs()), () => {
      this.#timerAtMs = Number.POSITIVE_INFINITY
      const session = this.#session
      if (session !== undefined && this.#dueAtMs(session) <= clock.nowMs()) void this.#send(session)
      this.#arm()
    })
  }

  async #send(session: Session): Promise<void> {
    const { clock, random, log, send } = this.#deps
    const announcement = session.set.next()
    session.isSending = true
    const sentAtMs = clock.nowMs()
    session.pacedUntilMs = sentAtMs + ANNOUNCE_INTERVAL_MS_MIN
    this.counts.messages += 1
    this.counts.digests += announcement.added.length + announcement.gone.length
    using limit = deadline(
      clock,
      ANSWER_MS,
      () => new MeshError('MESH0120', `no answer within ${ANSWER_MS / 1000} s`),
      this.#lifetime.signal,
    )
    let isGood = false
    try {
      const { held } = await send(announcement, limit.signal)
      isGood = session.set.answered(held)
      session.renewAtMs = clock.nowMs() + RENEW_MS
      if (announcement.added.length > 0 && !session.set.hasNews)
        session.pacedUntilMs = sentAtMs + session.delay.next(sentAtMs)
    } catch (error) {
      log.debug({ err: error, peer: session.indexNode }, 'blobs were not announced')
    } finally {
      session.isSending = false
    }
    if (this.#lifetime.signal.aborted) return
    session.failures = isGood ? 0 : session.failures + 1
    session.retryAtMs = isGood ? 0 : clock.nowMs() + backoffMs(random, session.failures, BACKOFF)
    if (this.#isKnown) for (const resolve of this.#waiting.splice(0)) resolve()
    this.#arm()
  }
}
