/**
 * In-memory leases that protect blobs from eviction: one expiring set per holder. A holder sends deltas and renews by
 * the set's digest; if the set was lost, it resends all of it.
 *
 * Leases are best effort: an evicted blob is fetched or built again.
 */
import type { Clock } from '../../base/clock.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { SetDigest } from '../../wire/core/set-digest.ts'
import type { RetainedEntry } from './retained-entry.ts'

const HOLDERS_MAX = 4_096
/** Maximum number of entries across all holders, at about 100 bytes each. */
const ENTRIES_MAX = 1_000_000

export interface LeaseChange {
  readonly add: readonly RetainedEntry[]
  readonly remove: readonly Digest[]
}

interface Held {
  readonly entries: Map<Digest, RetainedEntry['kind']>
  readonly set: SetDigest
  /** Expiry on the monotonic clock; Infinity for this process's own leases. */
  endsAtMs: number
}

export class BlobLeases {
  readonly #clock: Clock
  readonly #onAdded: (entry: RetainedEntry) => void
  readonly #entriesMax: number
  readonly #held = new Map<string | symbol, Held>()
  /** Leased digests that have been handed over to other nodes. */
  readonly #elsewhere = new Set<Digest>()
  #entryCount = 0

  constructor(
    deps: { readonly clock: Clock; readonly onAdded: (entry: RetainedEntry) => void },
    options: { readonly entriesMax?: number } = {},
  ) {
    this.#clock = deps.clock
    this.#onAdded = deps.onAdded
    this.#entriesMax = options.entriesMax ?? ENTRIES_MAX
  }

  /** Replaces the holder's set. Returns false, changing nothing, if a limit would be exceeded. */
  hold(holder: string, entries: readonly RetainedEntry[], ttlMs: number): boolean {
    this.#expire()
    const held: Held = { entries: new Map(), set: new SetDigest(), endsAtMs: Infinity }
    const freedCount = this.#held.get(holder)?.entries.size ?? 0
    if (!this.#hasRoom(holder, entries.length - freedCount)) return false
    this.drop(holder)
    this.#held.set(holder, held)
    this.#add(held, entries)
    held.endsAtMs = this.#clock.nowMs() + ttlMs
    return true
  }

  /** Applies a delta to the holder's set, creating it if needed. Returns false if a limit would be exceeded. */
  change(holder: string, change: LeaseChange, ttlMs: number): boolean {
    this.#expire()
    const held = this.#held.get(holder)
    if (held === undefined) return this.hold(holder, change.add, ttlMs)
    if (!this.#hasRoom(holder, change.add.length - change.remove.length)) return false
    for (const digest of change.remove) {
      if (!held.entries.delete(digest)) continue
      held.set.exclude(digest)
      this.#entryCount--
    }
    this.#add(held, change.add)
    held.endsAtMs = this.#clock.nowMs() + ttlMs
    return true
  }

  /** Extends a lease. Returns false if it has expired or does not match `setDigest`. */
  renew(holder: string, setDigest: Digest, ttlMs: number): boolean {
    this.#expire()
    const held = this.#held.get(holder)
    if (held === undefined || held.set.value.digest !== setDigest) return false
    held.endsAtMs = this.#clock.nowMs() + ttlMs
    return true
  }

  drop(holder: string | symbol): void {
    this.#entryCount -= this.#held.get(holder)?.entries.size ?? 0
    this.#held.delete(holder)
  }

  /** Protects the entries of a local fetch or build until disposed. Exempt from expiry and limits. */
  use(entries: readonly RetainedEntry[]): Disposable {
    const holder = Symbol('use')
    const held: Held = { entries: new Map(), set: new SetDigest(), endsAtMs: Infinity }
    this.#held.set(holder, held)
    this.#add(held, entries)
    return { [Symbol.dispose]: () => this.drop(holder) }
  }

  /** Yields all leased entries, once per holder. */
  *entries(): Generator<Pick<RetainedEntry, 'digest' | 'kind'>> {
    this.#expire()
    for (const [holder, { entries }] of this.#held)
      for (const [digest, kind] of entries)
        // Entries that this process uses are needed here, even if another node keeps them too.
        if (typeof holder === 'symbol' || !this.#elsewhere.has(digest)) yield { digest, kind }
  }

  /** Yields the entries that are leased by other nodes but not used by this process. */
  *forOthers(): Generator<Pick<RetainedEntry, 'digest' | 'kind'>> {
    this.#expire()
    const seen = new Set<Digest>()
    for (const [holder, { entries }] of this.#held)
      if (typeof holder === 'symbol') for (const digest of entries.keys()) seen.add(digest)
    for (const [holder, { entries }] of this.#held) {
      if (typeof holder === 'symbol') continue
      for (const [digest, kind] of entries) {
        if (seen.has(digest) || this.#elsewhere.has(digest)) continue
        seen.add(digest)
        yield { digest, kind }
      }
    }
  }

  /** Records that another node now keeps these entries. The holders' sets do not change. */
  leaveToOthers(digests: readonly Digest[]): void {
    for (const digest of this.#elsewhere) if (!this.#isHeld(digest)) this.#elsewhere.delete(digest)
    for (const digest of digests) this.#elsewhere.add(digest)
  }

  #isHeld(digest: Digest): boolean {
    for (const [holder, { entries }] of this.#held)
      if (typeof holder === 'string' && entries.has(digest)) return true
    return false
  }

  stats(): { readonly holderCount: number; readonly entryCount: number } {
    this.#expire()
    return { holderCount: this.#held.size, entryCount: this.#entryCount }
  }

  #add({ entries, set }: Held, added: readonly RetainedEntry[]): void {
    for (const entry of added) {
      if (!entries.has(entry.digest)) {
        set.include(entry.digest)
        this.#entryCount++
      }
      // If a digest is leased as both file and directory, the directory wins, so its contents are kept.
      if (entry.kind === 'dir' || !entries.has(entry.digest)) entries.set(entry.digest, entry.kind)
      this.#onAdded(entry)
    }
  }

  #hasRoom(holder: string, moreCount: number): boolean {
    return (
      this.#entryCount + moreCount <= this.#entriesMax &&
      (this.#held.has(holder) || this.#held.size < HOLDERS_MAX)
    )
  }

  #expire(): void {
    const nowMs = this.#clock.nowMs()
    for (const [holder, { endsAtMs }] of this.#held) if (endsAtMs <= nowMs) this.drop(holder)
  }
}
