/**
 * Retainers protect blobs from eviction for a time. They are kept in memory, as one expiring set per holder. A holder
 * sends deltas and renews by the set's digest; if the set was lost, it resends all of it.
 */
import type { Clock } from '../../base/clock.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { SetDigest } from '../../wire/core/set-digest.ts'
import type { RetainedEntry, RetainedRef } from './retained-entry.ts'
import type { BlobHolder } from '../../wire/blobs/blob-holder.ts'

const HOLDERS_MAX = 4_096
/** Maximum number of entries across all holders, at about 200 bytes each: 16 for each derivation of the largest graph. */
const ENTRIES_MAX = 4_000_000

export interface RetainerEntry extends RetainedEntry {
  /** Whether the holder can do without the entry. Such a retainer never makes the store full. */
  readonly isOptional?: boolean | undefined
  /** By default `requests`. */
  readonly holder?: BlobHolder | undefined
  readonly isSaved?: boolean
  readonly request?: string | undefined
}

export interface RetainerChange {
  readonly add: readonly RetainerEntry[]
  readonly remove: readonly Digest[]
}

/** A retainer of this process, which lasts until it is disposed. */
export interface LocalRetainer extends Disposable {
  readonly count: number
  add(entries: Iterable<RetainedRef>): void
}

/** If a digest is retained as both file and directory, the directory wins, so its contents are kept. */
type Kinds = Map<Digest, RetainedEntry['kind']>

interface Held {
  /** In the order of their last changes. */
  readonly entries: Map<Digest, RetainerEntry>
  readonly set: SetDigest
  /** Expiry on the monotonic clock. */
  endsAtMs: number
}

export class BlobRetainers {
  readonly #clock: Clock
  readonly #onAdded: (entry: RetainedRef) => void
  readonly #entriesMax: number
  readonly #held = new Map<string, Held>()
  readonly #local = new Map<Kinds, BlobHolder>()
  /** Retained digests that have been handed over to other nodes. */
  readonly #elsewhere = new Set<Digest>()
  /** The digests that are being handed over, and whether each has got a new retainer since. */
  #leaving = new Map<Digest, boolean>()
  /** The local retainers that have ended since `rememberEnded`. */
  #ended: Kinds[] | undefined
  #entryCount = 0

  constructor(
    deps: { readonly clock: Clock; readonly onAdded: (entry: RetainedRef) => void },
    options: { readonly entriesMax?: number } = {},
  ) {
    this.#clock = deps.clock
    this.#onAdded = deps.onAdded
    this.#entriesMax = options.entriesMax ?? ENTRIES_MAX
  }

  /** The number of entries in the coordinators' sets. */
  get entryCount(): number {
    return this.#entryCount
  }

  /** Replaces the holder's set. Returns false, changing nothing, if a limit would be exceeded. */
  hold(holder: string, entries: readonly RetainerEntry[], ttlMs: number): boolean {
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
  change(holder: string, change: RetainerChange, ttlMs: number): boolean {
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

  /** Extends a retainer. Returns false if it has expired or does not match `setDigest`. */
  renew(holder: string, setDigest: Digest, ttlMs: number): boolean {
    this.#expire()
    const held = this.#held.get(holder)
    if (held === undefined || held.set.value.digest !== setDigest) return false
    held.endsAtMs = this.#clock.nowMs() + ttlMs
    return true
  }

  drop(holder: string): void {
    this.#entryCount -= this.#held.get(holder)?.entries.size ?? 0
    this.#held.delete(holder)
  }

  /** Protects the entries of a local fetch or build until disposed. Exempt from expiry and limits. */
  use(entries: Iterable<RetainedEntry> = [], holder: BlobHolder = 'transfers'): LocalRetainer {
    const kinds: Kinds = new Map()
    this.#local.set(kinds, holder)
    const add = (more: Iterable<RetainedRef>): void => {
      for (const entry of more) {
        if (entry.kind === 'dir' || !kinds.has(entry.digest)) kinds.set(entry.digest, entry.kind)
        this.#needHere(entry)
      }
    }
    add(entries)
    return {
      get count() {
        return kinds.size
      },
      add,
      [Symbol.dispose]: () => {
        if (this.#local.delete(kinds)) this.#ended?.push(kinds)
      },
    }
  }

  /** Collects the local retainers that end, for `endedEntries`, until the result is disposed. */
  rememberEnded(): Disposable {
    this.#ended = []
    return { [Symbol.dispose]: () => void (this.#ended = undefined) }
  }

  *endedEntries(): Generator<RetainedRef> {
    for (const kinds of this.#ended ?? [])
      for (const [digest, kind] of kinds) yield { digest, kind }
  }

  /** Yields the entries that are needed here, once per holder; by default for all kinds of holders. */
  *entries(only?: BlobHolder): Generator<RetainedRef> {
    for (const [kinds, holder] of this.#local)
      if (holder === (only ?? holder)) for (const [digest, kind] of kinds) yield { digest, kind }
    yield* this.#required(only)
  }

  entriesByRequest(): Map<string | undefined, RetainedRef[]> {
    return Map.groupBy(this.#required(), ({ request }) => request)
  }

  *#required(only?: BlobHolder): Generator<RetainerEntry> {
    this.#expire()
    for (const { entries } of this.#held.values())
      for (const entry of entries.values()) {
        const { digest, isOptional = false, holder = 'requests' } = entry
        if (holder === (only ?? holder) && !isOptional && !this.#elsewhere.has(digest)) yield entry
      }
  }

  /** Yields the entries of optional retainers, each holder's newest first. */
  *optionalEntries(): Generator<RetainedRef> {
    for (const { entries } of this.#held.values())
      for (const { digest, kind, isOptional = false } of [...entries.values()].toReversed())
        if (isOptional && !this.#elsewhere.has(digest)) yield { digest, kind }
  }

  savedOf(owner: string): RetainerEntry[] {
    const entries = [...(this.#held.get(owner)?.entries.values() ?? [])]
    return entries.flatMap(({ digest, size, kind, holder, isSaved = false }) =>
      isSaved ? { digest, size, kind, holder } : [],
    )
  }

  /** Yields the entries that are needed by other nodes but not used by this process. */
  *forOthers(): Generator<RetainedRef> {
    const seen = new Set(this.#local.keys().flatMap((kinds) => kinds.keys()))
    for (const entry of this.#required()) {
      if (seen.has(entry.digest)) continue
      seen.add(entry.digest)
      yield entry
    }
  }

  /** To be called before entries are copied to other nodes for `leaveToOthers`. */
  beginLeaving(entries: readonly RetainedRef[]): void {
    this.#leaving = new Map(entries.map(({ digest }) => [digest, false]))
  }

  /** Records that another node now keeps these entries, unless they were retained anew. The holders' sets do not change. */
  leaveToOthers(digests: readonly Digest[]): void {
    for (const digest of this.#elsewhere) if (!this.#isHeld(digest)) this.#elsewhere.delete(digest)
    for (const digest of digests)
      if (this.#leaving.get(digest) !== true) this.#elsewhere.add(digest)
  }

  /** The other node's copy may have been evicted before this need arose. */
  #needHere(entry: RetainedRef): void {
    this.#elsewhere.delete(entry.digest)
    if (this.#leaving.has(entry.digest)) this.#leaving.set(entry.digest, true)
    this.#onAdded(entry)
  }

  #isHeld(digest: Digest): boolean {
    return this.#held.values().some(({ entries }) => entries.has(digest))
  }

  #add({ entries, set }: Held, added: readonly RetainerEntry[]): void {
    for (const entry of added) {
      const isDirectory = entries.get(entry.digest)?.kind === 'dir'
      if (!entries.delete(entry.digest)) {
        set.include(entry.digest)
        this.#entryCount++
      }
      entries.set(entry.digest, isDirectory ? { ...entry, kind: 'dir' } : entry)
      if (entry.isOptional !== true) this.#needHere(entry)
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
