/** The blobs that nodes have promised to their clients without having them (gateway/promised-blobs.ts). Not durable. */
import type { Clock } from '../../../base/clock.ts'
import { retainedToBlobEntry } from '../../../store/incomplete-entries.ts'
import type { Digest } from '../../../wire/core/digest.ts'
import type { Entry } from '../../../wire/core/tree.ts'
import type { PromisedEntries } from '../../../wire/work/work-messages.ts'

/** Limit for all builds together. Beyond it, the build that was heard of least recently is forgotten. */
const REMOTE_PROMISES_MAX = 50_000
/** A node that crashes does not report the end of its builds. */
const FORGET_MS = 3_600_000

interface Build {
  readonly peerId: string
  readonly entries: Map<Digest, Entry>
  readonly heardAtMs: number
}

export class PromisedEntryTable {
  readonly #clock: Clock
  readonly #isOnline: (peerId: string) => boolean
  readonly #builds = new Map<string, Build>()
  #count = 0

  constructor(clock: Clock, isOnline: (peerId: string) => boolean) {
    this.#clock = clock
    this.#isOnline = isOnline
  }

  take(peerId: string, { build, add, isEnd }: PromisedEntries): void {
    const key = `${peerId} ${build}`
    const entries = this.#builds.get(key)?.entries ?? new Map<Digest, Entry>()
    this.#forget(key)
    for (const entry of add) entries.set(entry.digest, retainedToBlobEntry(entry))
    if (isEnd || entries.size === 0) return
    this.#builds.set(key, { peerId, entries, heardAtMs: this.#clock.nowMs() })
    this.#count += entries.size
    for (const oldest of this.#builds.keys()) {
      if (this.#count <= REMOTE_PROMISES_MAX) break
      this.#forget(oldest)
    }
  }

  *entries(): Generator<Entry> {
    for (const [key, { peerId, entries, heardAtMs }] of Array.from(this.#builds))
      if (this.#clock.nowMs() - heardAtMs >= FORGET_MS) this.#forget(key)
      else if (this.#isOnline(peerId)) yield* entries.values()
  }

  #forget(key: string): void {
    this.#count -= this.#builds.get(key)?.entries.size ?? 0
    this.#builds.delete(key)
  }
}
