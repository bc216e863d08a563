/**
 * Synchronizes this node's set of blobs with one index node, through a sequence of delta announcements.
 *
 * An unanswered announcement is resent unchanged, since it may have been applied. If the index node's fingerprint
 * differs, the whole set is resent, newest first. Old blobs form a backlog, which new ones overtake. No I/O.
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
  /** Further digests, older than all of those, newest first. */
  readonly #old = new Set<Digest>()
  readonly #whole = new SetDigest()
  /** Changes that have not been sent yet. */
  #pending = new Map<Digest, Change>()
  /** Unsent additions that only fill the rest of an announcement. None of them is in `#pending`. */
  #backlog = new Set<Digest>()
  /** Whether the unanswered announcement has anything but the backlog. */
  #isUrgent = false
  /** Fingerprint of the set as of the last announcement. */
  #told = new SetDigest()
  /** The fingerprint that the index node confirmed; null if a full resend is due, undefined if unknown. */
  #held: BlobSetFingerprint | null | undefined
  #unanswered: BlobAnnouncement | undefined

  get size(): number {
    return this.#digests.size + this.#old.size
  }
  get hasNews(): boolean {
    return this.#unanswered !== undefined || this.hasUrgentNews || this.#backlog.size > 0
  }
  /** Whether the index node lacks more than the backlog. */
  get hasUrgentNews(): boolean {
    return this.#isUrgent || this.#held === undefined || this.#pending.size > 0
  }

  has(digest: Digest): boolean {
    return this.#digests.has(digest) || this.#old.has(digest)
  }

  /** Also takes a digest out of the backlog. */
  add(digest: Digest): void {
    const isNew = !this.has(digest)
    if (isNew) this.#whole.include(digest)
    if (isNew || this.#backlog.delete(digest)) this.#change(digest, 'added')
    // The digest may be on its way as a part of the backlog.
    else this.#isUrgent ||= this.#unanswered !== undefined
    this.#old.delete(digest)
    this.#digests.add(digest)
  }

  /** Adds a digest that is older than all others. */
  addOld(digest: Digest): void {
    if (this.has(digest)) return
    this.#old.add(digest)
    this.#whole.include(digest)
    if (!this.#pending.delete(digest)) this.#backlog.add(digest)
  }

  remove(digest: Digest): void {
    if (!this.#digests.delete(digest) && !this.#old.delete(digest)) return
    this.#whole.exclude(digest)
    if (!this.#backlog.delete(digest)) this.#change(digest, 'gone')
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
    this.#backlog = new Set()
    const whole = this.#whole.value
    return { from: whole, added: [], gone: [], to: whole }
  }

  #step(from: BlobSetFingerprint | null): BlobAnnouncement {
    this.#isUrgent = this.#pending.size > 0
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
    for (const digest of this.#backlog) {
      if (added.length + gone.length === ANNOUNCEMENT_ITEMS_MAX) break
      this.#backlog.delete(digest)
      added.push(digest)
      this.#told.include(digest)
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
    this.#isUrgent = false
    if (isSameSet(held, sent.to)) {
      this.#held = sent.to
      if (wasQuestion) this.#told = this.#setBefore()
      return true
    }
    this.#held = null
    this.#told = new SetDigest()
    const newestFirst = [...this.#digests].toReversed()
    this.#pending = new Map(
      newestFirst.splice(0, ANNOUNCEMENT_ITEMS_MAX).map((digest) => [digest, 'added']),
    )
    this.#backlog = new Set([...newestFirst, ...this.#old])
    return wasQuestion
  }

  /** Reconstructs the set as it was last announced, by undoing the pending changes. */
  #setBefore(): SetDigest {
    const set = new SetDigest()
    for (const digest of [...this.#digests, ...this.#old])
      if (!this.#pending.has(digest) && !this.#backlog.has(digest)) set.include(digest)
    for (const [digest, change] of this.#pending) if (change === 'gone') set.include(digest)
    return set
  }
}
