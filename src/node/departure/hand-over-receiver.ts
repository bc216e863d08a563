/** A successor's side of a hand-over: reports which of the offered data it lacks, and takes that data. */
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { truncateText } from '../../base/truncate-text.ts'
import { withTimeoutFallback } from '../../base/timeout-fallback.ts'
import { isCacheEntryLive, mergeCacheEntries } from '../../store/caches/entry-rules.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import { retainedToBlobEntry, findIncompleteEntries } from '../../store/incomplete-entries.ts'
import { PROBLEM_CHARS_MAX } from '../../wire/blobs/bucket.ts'
import type { CacheEntry } from '../../wire/caches/cache-messages.ts'
import { encodeObject } from '../../wire/codec/cbor.ts'
import { sha256, type BlobRef } from '../../wire/core/digest.ts'
import { HandOverOffer, type HandOverOfferResponse } from '../../wire/caches/hand-over.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import type { Pin } from '../../wire/blobs/storage.ts'
import type { BlobTransfers } from '../blobs/blobs.ts'
import { downloadCopier } from '../blobs/copy-routes.ts'
import type { Replicator } from '../blobs/replicator.ts'
import { findUnconfirmed, storeHolder, type CopyHolder } from '../blobs/verified-copies.ts'
import { isImagePin } from '../bucket/hold-controller.ts'
import type { LazyCaches } from '../caches/lazy-caches.ts'
import type { HandedPins } from './handed-pins.ts'

/** Maximum time that an offer waits for downloads and hashing, which then continue in the background. */
const ANSWER_MS = 8_000
/** Maximum number of offers in progress; further ones fail. */
const OFFERS_MAX = 1_024
const NO_ENTRIES = { entries: [], position: 0, log: 0 }

export interface HandOverReceiverDeps {
  readonly clock: Clock
  readonly store: FsBlobStore
  readonly handedPins: HandedPins
  readonly blobs: Pick<BlobTransfers, 'obtain'>
  /** This node's bucket. */
  readonly saver: CopyHolder | undefined
  readonly replicator: Replicator
  readonly caches: Pick<LazyCaches, 'index' | 'get' | 'ifOpen'> & {
    readonly catalog: Pick<LazyCaches['catalog'], 'self' | 'current' | 'refresh' | 'wake'>
  }
  readonly signal: AbortSignal
}

export class HandOverReceiver {
  readonly #deps: HandOverReceiverDeps
  /** The offers in progress, by sender and digest. A repeated offer joins its first call. */
  readonly #running = new Map<string, Promise<HandOverOfferResponse>>()

  constructor(deps: HandOverReceiverDeps) {
    this.#deps = deps
  }

  async answer(from: PeerRecord, offer: HandOverOffer): Promise<HandOverOfferResponse> {
    const { blobs = [], entries = [], pin, proof } = offer
    // The permitted age of a hash grows between the repetitions of an offer.
    const stable =
      proof?.hashedWithinMs === undefined ? offer : { ...offer, proof: { hashedWithinMs: 0 } }
    const key = from.peerId + sha256(encodeObject(HandOverOffer, stable))
    if (!this.#running.has(key) && this.#running.size >= OFFERS_MAX)
      throw new MeshError('MESH0605', `${OFFERS_MAX} offers are in progress already`)
    const running =
      this.#running.get(key) ?? this.#answer(from, offer).finally(() => this.#running.delete(key))
    this.#running.set(key, running)
    const late = {
      ...NO_ENTRIES,
      isBusy: true,
      blobs: blobs.map(({ digest }) => digest),
      entries: [...entries.keys()],
      lacksPin: pin !== undefined,
    }
    return withTimeoutFallback(this.#deps.clock, running, { limitMs: ANSWER_MS, late })
  }

  async #answer(from: PeerRecord, offer: HandOverOffer): Promise<HandOverOfferResponse> {
    const { store, saver } = this.#deps
    const { takes, blobs = [], entries, pin, proof, countsBucket = false } = offer
    const pulled = takes ? await this.#pull(from, blobs) : {}
    const holders = [storeHolder(store, proof), ...(countsBucket && saver ? [saver] : [])]
    const lacking = await findUnconfirmed(blobs, holders)
    const isVerified = proof?.isIndexOnly !== true
    if (isVerified) await store.sync(blobs)
    return {
      ...pulled,
      isBusy: false,
      isVerified,
      blobs: lacking.map(({ digest }) => digest),
      lacksPin: pin !== undefined && !(await this.#hasPin(pin, offer)),
      ...(entries ? await this.#compare(from, entries, { takes }) : NO_ENTRIES),
    }
  }

  async #pull(
    from: PeerRecord,
    refs: readonly BlobRef[],
  ): Promise<Pick<HandOverOfferResponse, 'problem'>> {
    const { replicator, blobs, signal } = this.#deps
    const entries = refs.map((ref) => retainedToBlobEntry({ ...ref, kind: 'file' }))
    const [failed] = await replicator.copy(
      { reason: 'hand-over', entries, route: downloadCopier(blobs, [from]) },
      signal,
    )
    return failed
      ? { problem: truncateText(failed.problem, PROBLEM_CHARS_MAX - 1).toWellFormed() }
      : {}
  }

  async #hasPin(pin: Pin, { takes, proof }: HandOverOffer): Promise<boolean> {
    const { store } = this.#deps
    const unmarked: Pick<FsBlobStore, 'missing' | 'read'> = {
      missing: (refs) => findUnconfirmed(refs, [storeHolder(store, proof)]),
      read: (digest, bytesMax) => store.peek(digest, bytesMax),
    }
    using _ = takes ? store.retainers.use([pin]) : undefined
    if ((await findIncompleteEntries(unmarked, [retainedToBlobEntry(pin)])).length > 0) return false
    const known = store.pins.find(pin.digest)
    if (known && !isImagePin(known) && (known.kind === 'dir' || pin.kind === 'file')) {
      // The sender now relies on this node, which can therefore no longer rely on the sender.
      this.#deps.handedPins.remove(known)
      return true
    }
    if (takes) {
      this.#deps.handedPins.remove(pin)
      store.pins.add(pin)
    }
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
    await open.table.sync()
    const isLacking = (entry: CacheEntry): boolean => {
      const cache = caches.index.cacheSet.shared(entry.cache)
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
