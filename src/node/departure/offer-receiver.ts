/** A successor's side of a hand-over: reports which of the offered data it lacks, and takes that data. */
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { truncateText } from '../../base/shortened.ts'
import { ConditionVariable } from '../../io/async/alarm.ts'
import { isCacheEntryLive, mergeCacheEntries } from '../../store/caches/entry-rules.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import { retainedToBlobEntry, findIncompleteEntries } from '../../store/incomplete-entries.ts'
import { PROBLEM_CHARS_MAX } from '../../wire/blobs/bucket.ts'
import type { CacheEntry } from '../../wire/caches/cache-messages.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import type { HandOverOfferResponse, HandOverOffer } from '../../wire/caches/hand-over.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import type { Pin } from '../../wire/blobs/storage.ts'
import type { BlobTransfers } from '../blobs/blobs.ts'
import { downloadCopier } from '../blobs/copy-routes.ts'
import type { Replicator } from '../blobs/replicator.ts'
import { isImagePin } from '../bucket/hold-controller.ts'
import type { LazyCaches } from '../caches/lazy-caches.ts'

/** Maximum time that an offer waits for its download, which then continues in the background. */
const ANSWER_MS = 8_000

export interface HandOverReceiverDeps {
  readonly clock: Clock
  readonly store: FsBlobStore
  readonly blobs: BlobTransfers
  readonly replicator: Replicator
  readonly caches: LazyCaches
  readonly signal: AbortSignal
}

export class HandOverReceiver {
  readonly #deps: HandOverReceiverDeps
  /** One running download for each offering node. */
  readonly #pulls = new Map<string, { problem?: string }>()
  readonly #pulled: ConditionVariable

  constructor(deps: HandOverReceiverDeps) {
    this.#deps = deps
    this.#pulled = new ConditionVariable(deps.clock)
  }

  async answer(from: PeerRecord, offer: HandOverOffer): Promise<HandOverOfferResponse> {
    const { takes, blobs = [], entries, pin, countsBucket = false } = offer
    const store = countsBucket ? this.#deps.blobs.served : this.#deps.store
    const pull = takes && blobs.length > 0 ? await this.#pull(from, blobs) : { isBusy: false }
    const lacking: BlobRef[] = []
    for (const blob of blobs) if (!(await store.has(blob.digest))) lacking.push(blob)
    return {
      ...pull,
      blobs: lacking.map(({ digest }) => digest),
      lacksPin: pin !== undefined && !(await this.#hasPin(pin, { takes })),
      ...(entries
        ? await this.#compare(from, entries, { takes })
        : { entries: [], position: 0, log: 0 }),
    }
  }

  async #pull(
    from: PeerRecord,
    refs: readonly BlobRef[],
  ): Promise<Pick<HandOverOfferResponse, 'isBusy' | 'problem'>> {
    const { replicator, blobs, signal } = this.#deps
    const { peerId } = from
    const pull = this.#pulls.get(peerId) ?? {}
    const download = async (): Promise<void> => {
      this.#pulls.set(peerId, pull)
      const entries = refs.map((ref) => retainedToBlobEntry({ ...ref, kind: 'file' }))
      const [missing] = await replicator.copy(
        { reason: 'hand-over', entries, route: downloadCopier(blobs, [from]) },
        signal,
      )
      if (missing)
        pull.problem = truncateText(missing.problem, PROBLEM_CHARS_MAX - 1).toWellFormed()
      this.#pulls.delete(peerId)
      this.#pulled.ring()
    }
    if (!this.#pulls.has(peerId)) void download()
    const isDone = await this.#pulled.until(() => !this.#pulls.has(peerId), ANSWER_MS, signal)
    return { ...pull, isBusy: !isDone }
  }

  async #hasPin(pin: Pin, { takes }: Pick<HandOverOffer, 'takes'>): Promise<boolean> {
    const { store } = this.#deps
    if ((await findIncompleteEntries(store, [retainedToBlobEntry(pin)])).length > 0) return false
    const known = store.pins.find(pin.digest)
    if (known && !isImagePin(known) && (known.kind === 'dir' || pin.kind === 'file')) return true
    if (takes) store.pins.add(pin)
    return takes
  }

  async #compare(
    from: PeerRecord,
    entries: readonly CacheEntry[],
    { takes }: Pick<HandOverOffer, 'takes'>,
  ): Promise<Pick<HandOverOfferResponse, 'entries' | 'position' | 'log'>> {
    const { clock, caches } = this.#deps
    const { catalog } = caches
    // This node may not know yet that it became a keeper, since non-keepers poll the root only every few minutes.
    if (catalog.self?.isKeeper !== true) {
      await catalog.refresh()
      catalog.wake()
    }
    const open = await (await caches.get()).indexed()
    if (open === undefined)
      throw new MeshError('MESH0505', 'the node has no index of the caches yet')
    if (takes) await open.replica.merge(entries)
    const isLacking = (entry: CacheEntry): boolean => {
      const cache = caches.index.scope.shared(entry.cache)
      if (cache === undefined) return true
      // Do not report expired or just merged entries as lacking: if one is absent after a merge, the quota evicted it.
      if (takes || !isCacheEntryLive(entry, cache, clock.wallMs())) return false
      const known = open.table.find(entry.cache, entry.key)
      return (
        known === undefined || mergeCacheEntries(known, { ...entry, usedAtWallMs: 0 }) !== known
      )
    }
    return {
      entries: entries.flatMap((entry, at) => (isLacking(entry) ? at : [])),
      position: open.table.markOf(from.peerId),
      log: open.table.markOf(`log ${from.peerId}`),
    }
  }
}
