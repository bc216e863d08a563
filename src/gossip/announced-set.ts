/**
 * Synchronizes this node's set of blobs with one index node, through a sequence of delta announcements.
 *
 * An unanswered announcement is resent unchanged, since it may have been applied. If the index node's fingerprint
 * differs, the whole set is resent, newest first. No I/O.
 */
import {
  ANNOUNCEMENT_ITEMS_MAX,
  type BlobAnnouncement,
  type BlobSetFingerprint,
} from '../wire/core/announcement.ts'
import type { Digest } from '../wire/core/digest.ts'
import { isSameSet, SetDigest } from '../wire/core/set-digest.ts'

type Change = 'added' | 'gone'

export class AnnouncedSet {
  /** The digests to announce, oldest first. */
  readonly #digests = new Set<Digest>()
  readonly #whole = new SetDigest()
  /** Changes that have not been sent yet. */
  #pending = new Map<Digest, Change>()
  /** Fingerprint of the set as of the last announcement. */
  #told = new SetDigest()
  /** The fingerprint that the index node confirmed; null if a full resend is due, undefined if unknown. */
  #held: BlobSetFingerprint | null | undefined
  #unanswered: BlobAnnouncement | undefined

  get size(): number {
    return this.#digests.size
  }
  get hasNews(): boolean {
    return this.#unanswered !== undefined || this.#held === undefined || this.#pending.size > 0
  }

  has(digest: Digest): boolean {
    return this.#digests.has(digest)
  }

  add(digest: Digest): void {
    if (this.#digests.has(digest)) return
    this.#digests.add(digest)
    this.#whole.include(digest)
    this.#change(digest, 'added')
  }

  remove(digest: Digest): void {
    if (!this.#digests.delete(digest)) return
    this.#whole.exclude(digest)
    this.#change(digest, 'gone')
  }

  /** Queues a change. An opposite unsent change cancels out. */
  #change(digest: Digest, change: Change): void {
    const unsent = this.#pending.get(digest)
    if (unsent === undefined || unsent === change) this.#pending.set(digest, change)
    else this.#pending.delete(digest)
  }

  /** Returns the next announcement, or a renewal if nothing changed. Repeats it until `answered` is called. */
  next(): BlobAnnouncement {
    this.#unanswered ??= this.#held === undefined ? this.#question() : this.#step(this.#held)
    return this.#unanswered
  }

  /** Returns a probe for whether the index node already has the whole set, as after a reconnect or restart. */
  #question(): BlobAnnouncement {
    this.#pending = new Map()
    const whole = this.#whole.value
    return { from: whole, added: [], gone: [], to: whole }
  }

  #step(from: BlobSetFingerprint | null): BlobAnnouncement {
    const added: Digest[] = []
    const gone: Digest[] = []
    for (const [digest, change] of this.#pending) {
      if (added.length + gone.length === ANNOUNCEMENT_ITEMS_MAX) break
      this.#pending.delete(digest)
      if (change === 'added') {
        added.push(digest)
        this.#told.include(digest)
      } else {
        gone.push(digest)
        this.#told.exclude(digest)
      }
    }
    return { from, added, gone, to: this.#told.value }
  }

  /**
   * Handles the response to the last announcement. A fingerprint mismatch schedules a full resend. Returns false if the
   * mismatch was unexpected, so that the caller backs off.
   */
  answered(held: BlobSetFingerprint | null): boolean {
    const sent = this.#unanswered
    if (sent === undefined) return true
    const wasQuestion = this.#held === undefined
    this.#unanswered = undefined
    if (isSameSet(held, sent.to)) {
      this.#held = sent.to
      if (wasQuestion) this.#told = this.#setBefore()
      return true
    }
    this.#held = null
    this.#told = new SetDigest()
    this.#pending = new Map([...this.#digests].toReversed().map((digest) => [digest, 'added']))
    return wasQuestion
  }

  /** Reconstructs the set as it was last announced, by undoing the pending changes. */
  #setBefore(): SetDigest {
    const set = new SetDigest()
    for (const digest of this.#digests) if (!this.#pending.has(digest)) set.include(digest)
    for (const [digest, change] of this.#pending) if (change === 'gone') set.include(digest)
    return set
  }
}
