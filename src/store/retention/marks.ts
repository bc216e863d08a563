/** The mark phase of garbage collection: a compact digest set, and the tree walk that fills it. */
import { setImmediate as nextTurn } from 'node:timers/promises'
import { OBJECT_BYTES_MAX } from '../../wire/codec/cbor.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { decodeTree, type Tree } from '../../wire/core/tree.ts'
import type { DirectoryContents } from '../trees/complete-trees.ts'
import type { RetainedRef } from './retained-entry.ts'

const MARKS_PER_TURN = 500
const SLOTS_MIN = 1 << 12
/** Maximum number of hash table slots, which limits the table to 512 MiB. */
const SLOTS_MAX = 1 << 26

/**
 * A set of 8-byte digest prefixes, about 16 bytes per entry. A collision only keeps a blob needlessly. Once the table
 * is full, every digest counts as marked.
 */
export class GcMarkSet {
  #slots = new BigUint64Array(SLOTS_MIN)
  #count = 0
  #isFull = false

  get count(): number {
    return this.#count
  }

  has(digest: Digest): boolean {
    return this.#isFull || this.#slots[this.#slotOf(fingerprintOf(digest))] !== 0n
  }

  /** Returns false if the digest was already marked. */
  add(digest: Digest): boolean {
    if (this.#isFull) return false
    const fingerprint = fingerprintOf(digest)
    const slot = this.#slotOf(fingerprint)
    if (this.#slots[slot] !== 0n) return false
    this.#slots[slot] = fingerprint
    if (++this.#count * 2 > this.#slots.length) this.#grow()
    return true
  }

  /** Finds a fingerprint's slot by linear probing. Digests are already uniform, so no hash is needed. */
  #slotOf(fingerprint: bigint): number {
    const mask = this.#slots.length - 1
    let slot = Number(fingerprint & 0xffff_ffffn) & mask
    while (this.#slots[slot] !== 0n && this.#slots[slot] !== fingerprint) slot = (slot + 1) & mask
    return slot
  }

  #grow(): void {
    if (this.#slots.length >= SLOTS_MAX) {
      this.#isFull = true
      return
    }
    const old = this.#slots
    this.#slots = new BigUint64Array(old.length * 2)
    for (const fingerprint of old)
      if (fingerprint !== 0n) this.#slots[this.#slotOf(fingerprint)] = fingerprint
  }
}

/** Returns the digest's 8-byte prefix as a number; never 0, which marks an empty hash table slot. */
const fingerprintOf = (digest: Digest): bigint => BigInt(`0x${digest.slice(0, 16)}`) || 1n

/** Reads a stored blob without updating its last use. */
export type ReadListing = (digest: Digest, bytesMax: number) => Promise<Uint8Array | undefined>

interface GcTreeMarkerDeps {
  readonly read: ReadListing
  /** Is asked before a blob is marked, with its size on disk if that is known. A directory that it refuses is not entered. */
  readonly admit?: (digest: Digest, bytes?: number) => boolean
  /** Returns the contents of a complete directory, whose listing is then not read. */
  readonly contentsOf?: (digest: Digest) => DirectoryContents | undefined
}

/** Marks pinned or retained entries and all their contents as live. Walks each tree once. */
export class GcTreeMarker {
  readonly marks = new GcMarkSet()
  /** Whether a listing was missing or invalid, so that its contents are not marked. */
  hasUnreadTrees = false
  readonly #walked = new GcMarkSet()
  readonly #deps: GcTreeMarkerDeps
  #seenCount = 0

  constructor(deps: GcTreeMarkerDeps) {
    this.#deps = deps
  }

  /** Marks an entry recursively. A missing or invalid directory is marked but not entered. */
  async mark(root: RetainedRef): Promise<void> {
    const { admit, contentsOf } = this.#deps
    const waiting: (RetainedRef & { readonly bytes?: number | undefined })[] = [root]
    for (let next = waiting.pop(); next !== undefined; next = waiting.pop()) {
      const { digest, kind } = next
      if (++this.#seenCount % MARKS_PER_TURN === 0) await nextTurn()
      if (kind === 'dir' && this.#walked.has(digest)) continue
      const known = kind === 'dir' ? contentsOf?.(digest) : undefined
      if (!this.marks.has(digest) && admit?.(digest, known?.bytes[0] ?? next.bytes) === false)
        continue
      this.marks.add(digest)
      if (kind === 'file') continue
      this.#walked.add(digest)
      if (known !== undefined) {
        for (const [at, blob] of known.blobs.entries())
          waiting.push({ digest: blob, kind: 'file', bytes: known.bytes[at] })
        for (const below of known.subdirectories) waiting.push({ digest: below, kind: 'dir' })
        continue
      }
      const tree = await this.#readTree(digest)
      this.hasUnreadTrees ||= tree === undefined
      for (const { entry } of tree ?? []) if (entry.kind !== 'symlink') waiting.push(entry)
    }
  }

  async #readTree(digest: Digest): Promise<Tree | undefined> {
    const bytes = await this.#deps.read(digest, OBJECT_BYTES_MAX)
    try {
      return bytes && decodeTree(bytes)
    } catch {
      return undefined // A blob that was pinned as a directory may not be a valid listing.
    }
  }
}
