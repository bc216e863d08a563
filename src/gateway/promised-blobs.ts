/**
 * Protects the blobs that running builds of Bazel and Nix were told exist. Such a client does not upload them, and may
 * not have them, so an eviction would fail its build. The coordinator protects those that only other nodes have.
 */
import type { Clock, Timer } from '../base/clock.ts'
import { randomId, type Random } from '../base/random.ts'
import type { FsBlobStore } from '../store/fs-blob-store.ts'
import type { LocalRetainer } from '../store/retention/retainers.ts'
import type { RetainedEntry } from '../store/retention/retained-entry.ts'
import type { Digest } from '../wire/core/digest.ts'
import { LOCATE_ITEMS_MAX, type PromisedEntries } from '../wire/work/work-messages.ts'

/** Limit for all builds together. Beyond it, the least recently active build loses its protection. */
const PROMISED_BLOBS_MAX = 500_000
/** In a full store, a build that gets no blob for this long loses its protection: it may be waiting for that space. */
const STUCK_MS = 5 * 60_000
const REPORT_DELAY_MS = 250
/** The coordinator forgets a build that it has not heard of for an hour. */
const RENEW_MS = 10 * 60_000

export interface PromisedBlobsDeps {
  readonly clock: Clock
  readonly random: Random
  readonly store: Pick<FsBlobStore, 'retainers' | 'isListed' | 'onShortage'>
  /** Tells the coordinator. Never rejects. */
  readonly report: (promised: PromisedEntries) => Promise<void>
}

/** The blobs of one build, which are protected until it is disposed. */
export interface BuildBlobs extends Disposable {
  /** Protects entries in this node's store, including those that are yet to be uploaded. */
  keep(entries: readonly RetainedEntry[]): void
  /** Protects entries wherever they are. */
  promise(entries: readonly RetainedEntry[]): void
}

interface Held {
  readonly id: string
  readonly retainer: LocalRetainer
  readonly unreported: Map<Digest, RetainedEntry>
  activeAtMs: number
  reportedAtMs?: number
  timer?: Timer | undefined
  /** Keeps the reports in order. */
  reporting: Promise<void>
}

export class PromisedBlobs {
  readonly #deps: PromisedBlobsDeps
  /** Least recently active first. */
  readonly #builds = new Map<BuildBlobs, Held>()
  #count = 0

  constructor(deps: PromisedBlobsDeps) {
    this.#deps = deps
    deps.store.onShortage(() => {
      for (const [build, { activeAtMs }] of this.#builds)
        if (deps.clock.nowMs() - activeAtMs >= STUCK_MS) this.#release(build)
    })
  }

  open(): BuildBlobs {
    const { store } = this.#deps
    let isOpen = true
    const add = (all: readonly RetainedEntry[], remote: readonly RetainedEntry[]): void => {
      if (isOpen) this.#add(build, all, remote)
    }
    const build: BuildBlobs = {
      keep: (entries) => add(entries, []),
      promise: (entries) =>
        add(
          entries,
          entries.filter(({ digest, size }) => size > 0 && !store.isListed(digest)),
        ),
      [Symbol.dispose]: () => {
        isOpen = false
        this.#release(build)
      },
    }
    return build
  }

  #add(build: BuildBlobs, all: readonly RetainedEntry[], remote: readonly RetainedEntry[]): void {
    const { clock, random, store } = this.#deps
    const nowMs = clock.nowMs()
    const held: Held = this.#builds.get(build) ?? {
      id: randomId(random, 'b'),
      retainer: store.retainers.use([], 'clients'),
      unreported: new Map(),
      activeAtMs: nowMs,
      reporting: Promise.resolve(),
    }
    held.activeAtMs = nowMs
    this.#builds.delete(build)
    this.#builds.set(build, held)
    const before = held.retainer.count
    held.retainer.add(all)
    this.#count += held.retainer.count - before
    for (const { digest, size, kind } of remote) held.unreported.set(digest, { digest, size, kind })
    if (remote.length > 0 || nowMs - (held.reportedAtMs ?? nowMs) >= RENEW_MS)
      held.timer ??= clock.setTimer(REPORT_DELAY_MS, () => {
        held.reportedAtMs = clock.nowMs()
        held.reporting = this.#report(held)
      })
    for (const oldest of this.#builds.keys()) {
      if (this.#count <= PROMISED_BLOBS_MAX) break
      this.#release(oldest)
    }
  }

  async #report(held: Held): Promise<void> {
    do {
      const add = held.unreported.values().take(LOCATE_ITEMS_MAX).toArray()
      for (const { digest } of add) held.unreported.delete(digest)
      await this.#deps.report({ build: held.id, add, isEnd: false })
    } while (held.unreported.size > 0)
    held.timer = undefined
  }

  #release(build: BuildBlobs): void {
    const held = this.#builds.get(build)
    if (held === undefined) return
    this.#builds.delete(build)
    this.#count -= held.retainer.count
    held.retainer[Symbol.dispose]()
    held.timer?.cancel()
    held.unreported.clear()
    if (held.reportedAtMs !== undefined)
      void held.reporting.then(() => this.#deps.report({ build: held.id, add: [], isEnd: true }))
  }
}
