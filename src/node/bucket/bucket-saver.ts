/** The background task of a store node that lists, writes and garbage-collects its bucket. Builds never wait for it. */
import type { Logger } from 'pino'
import type { BackgroundTask, BackgroundTasks } from '../../base/background-tasks.ts'
import type { Clock } from '../../base/clock.ts'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import type { Random } from '../../base/random.ts'
import { withTimeoutFallback } from '../../base/timeout-fallback.ts'
import { TokenBuckets } from '../../base/token-bucket.ts'
import { SerialQueue } from '../../io/async/serial-queue.ts'
import {
  isPackDeletable,
  freeBucketSpace,
  deleteMarkedPacks,
} from '../../store/bucket/bucket-collector.ts'
import { BucketWriter } from '../../store/bucket/bucket-writer.ts'
import { werePacksLost } from '../../store/bucket/collect-plan.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import { BATCH_ENTRIES_MAX, type BucketState, type ContentRef } from '../../wire/blobs/bucket.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import type { Pin } from '../../wire/blobs/storage.ts'
import type { BlobTransfers } from '../blobs/blobs.ts'
import { bucketHolder, findUnconfirmed, type CopyHolder } from '../blobs/verified-copies.ts'
import type { LazyCaches } from '../caches/lazy-caches.ts'
import type { CacheReplica } from '../caches/open-replica.ts'
import { bucketState } from './bucket-state.ts'
import { CacheSaver } from './cache-saver.ts'
import { gatherBlobs, type GatherBlobsDeps } from './gatherer.ts'
import { BucketHoldController } from './hold-controller.ts'
import type { OpenBucket } from './open-bucket.ts'
import { BucketWorkPoller } from './bucket-work-poller.ts'
import type { AskJson } from '../../wire/routes/route-call.ts'

const ROUND_MS = 1_000
/** Maximum age of the cached bucket listing, before a write and when idle. Scaled by the listing's page count. */
const LISTING_MS = { writing: 2_000, idle: 30_000 }
const LISTING_MS_MAX = 600_000
/** Maximum time that another node's hand-over waits for a listing. After that, it sends its blobs instead. */
const CONFIRM_MS = 5_000
const OBJECTS_PER_REQUEST = 1_000
/** A bucket that refuses only writes lets the rounds without any succeed, hence `calmMs`. */
const RETRY = { firstMs: 1_000, maxMs: 30_000, calmMs: 120_000 }
/** Rate limit for partly filled packs, to avoid many small objects. Outputs and cache entries are limited separately. */
const SMALL_PACKS = { perSecond: 1 / 20, burst: 8 }
const BLOBS_PER_SAVE = 100_000

export interface BucketSaverDeps {
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
  readonly tasks: BackgroundTasks
  readonly bucket: OpenBucket
  readonly store: FsBlobStore
  readonly blobs: Pick<BlobTransfers, 'fromBucket'>
  readonly caches: LazyCaches
  readonly self: { readonly name: string; readonly peerId: string }
  /** Sends an API request to the root as this node. */
  readonly ask: AskJson
}

/** The contents of the bucket, according to a fresh listing. */
export interface BucketContents extends CopyHolder {
  /** Whether the bucket has all entries of this node's caches. */
  readonly hasCaches: boolean
  /** Yields the outputs on this node that cached results refer to, saved or not. */
  outputs(): AsyncIterable<ContentRef[]>
  hasPin(digest: Digest): boolean
}

interface Unsaved {
  readonly outputs: readonly ContentRef[]
  /** Whether no other node is left to save the cache entries to the bucket. */
  readonly isLastKeeper: boolean
}

export class BucketSaver implements CopyHolder, AsyncDisposable {
  readonly #deps: BucketSaverDeps
  readonly #lifetime = new AbortController()
  readonly #pace = new TokenBuckets(SMALL_PACKS)
  readonly #gatherer: GatherBlobsDeps
  readonly #writer: BucketWriter
  readonly #holds: BucketHoldController
  readonly #caches: CacheSaver
  readonly #workPoller: BucketWorkPoller
  #tasks: readonly BackgroundTask[] = []
  /** The error of the last bucket maintenance run, if it failed. */
  #failure: unknown
  #areCachesBehind = false
  #hasRestored = false
  /** The time at which packs were last found lost; 0 if never. */
  #lossWallMs = 0
  #mustRewind = false
  /** The bucket view and the writer do not support concurrent use. */
  readonly #queue = new SerialQueue()

  constructor(deps: BucketSaverDeps) {
    const { bucket, store, caches, self } = deps
    const { signal } = this.#lifetime
    this.#deps = deps
    this.#workPoller = new BucketWorkPoller({
      ...deps,
      signal,
      selfId: self.peerId,
      quota: bucket.quota,
      report: () => ({
        state: this.state(),
        isWell: this.#isWell,
        wantsBatch: this.#mayWrite('outputs'),
        hasCacheIndex: caches.catalog.self?.hasIndex === true,
        writtenBytes: this.#writer.writtenBytes,
        losses: this.#lossWallMs,
      }),
      onWork: () => bucket.wakeUp.ring(),
    })
    this.#gatherer = {
      served: bucket.served,
      isAtHand: ({ digest, size }) =>
        store.isListed(digest) || bucket.reader.sizeOf(digest) === size,
      bring: (entries) => this.#workPoller.bring(entries),
    }
    this.#writer = new BucketWriter({ ...deps, ...bucket, obtain: (refs) => this.#obtain(refs) })
    const components = { ...deps, ...bucket, ...this.#gatherer, writer: this.#writer }
    this.#holds = new BucketHoldController({
      ...components,
      pins: store.pins,
      images: () => this.#workPoller.images,
      lost: () => this.#workPoller.lost,
      refresh: () => this.#refresh(),
    })
    const ageMsOf = (id: string): number | undefined => caches.index.cacheSet.shared(id)?.ageMs
    caches.index.replica.isLoading = () =>
      !this.#hasRestored && this.#failure === undefined && caches.catalog.self?.hasIndex === true
    this.#caches = new CacheSaver({ ...components, ageMsOf })
  }

  start(): void {
    const saving = this.#deps.tasks.start('bucket-save', (signal) => this.#run(signal), {
      everyMs: 0,
      backoff: RETRY,
      // `state` reports each failure as a problem of the bucket.
      isExpected: () => true,
    })
    this.#tasks = [saving, this.#workPoller.start()]
  }

  state(): BucketState {
    const { clock, bucket, self } = this.#deps
    const { batch } = this.#workPoller
    return bucketState(bucket, {
      node: self.name,
      nowMs: clock.nowMs(),
      holds: this.#holds,
      failure: bucket.reader.failure ?? this.#failure,
      tooLarge: this.#writer.tooLarge,
      waiting:
        (batch?.entries.length ?? 0) +
        Number(this.#areCachesBehind) +
        Number(this.#workPoller.reportedLosses !== this.#lossWallMs),
    })
  }

  /** Returns the bucket's state, counting also the cache entries written since the last maintenance run. */
  async currentState(): Promise<BucketState> {
    const replica = await (await this.#deps.caches.ifOpen())?.indexed()
    this.#areCachesBehind =
      replica !== undefined && this.#workPoller.savesCaches && this.#caches.isBehind(replica)
    return this.state()
  }

  /** Confirms blobs by a recent listing. Confirms none while the bucket fails or is slow. */
  async confirm(refs: readonly BlobRef[]): Promise<readonly Digest[]> {
    const { clock, bucket } = this.#deps
    const holder = bucketHolder(bucket.reader)
    if ((await holder.confirm(refs)).length === 0) return []
    const listed = this.#queue
      .run(() => this.#refreshAfter(LISTING_MS.writing))
      .then(
        () => holder.confirm(refs),
        () => [],
      )
    return withTimeoutFallback(clock, listed, { limitMs: CONFIRM_MS, late: [] })
  }

  /**
   * Lists the bucket. If `unsaved` is given, also saves its outputs, all holds and all cache entries immediately.
   * `scope` selects the cached results whose outputs count. Throws MESH0510 to MESH0512.
   */
  settle(
    unsaved: Unsaved | undefined,
    scope: 'recent' | 'all',
    limit: AbortSignal,
  ): Promise<BucketContents> {
    const signal = AbortSignal.any([limit, this.#lifetime.signal])
    return raceWithAbort(
      this.#queue.run(() => this.#settle(unsaved, scope, signal)),
      signal,
    )
  }

  async #settle(
    unsaved: Unsaved | undefined,
    scope: 'recent' | 'all',
    signal: AbortSignal,
  ): Promise<BucketContents> {
    const { bucket, caches } = this.#deps
    signal.throwIfAborted()
    await this.#refresh()
    const replica = await (await caches.ifOpen())?.indexed()
    await this.#noteLosses(replica)
    const outputs = (): AsyncIterable<ContentRef[]> => this.#cachedOutputs(replica, scope)
    if (unsaved !== undefined) {
      while (await this.#holds.round(signal)) signal.throwIfAborted()
      if (replica !== undefined && (this.#workPoller.savesCaches || unsaved.isLastKeeper))
        while (await this.#caches.save(replica, signal)) signal.throwIfAborted()
      await this.#saveAbsent(
        [...(this.#workPoller.batch?.entries ?? []), ...unsaved.outputs],
        outputs(),
        signal,
      )
    }
    const held = new Set(this.pins.map(({ digest }) => digest))
    for (const { digest } of this.#holds.unsaved) held.delete(digest)
    return {
      outputs,
      hasCaches: replica === undefined || !this.#caches.isBehind(replica),
      ...bucketHolder(bucket.reader),
      hasPin: (digest) => held.has(digest),
    }
  }

  async *#cachedOutputs(
    replica: CacheReplica | undefined,
    scope: 'recent' | 'all',
  ): AsyncGenerator<ContentRef[]> {
    if (replica === undefined) return
    for await (const outputs of this.#caches.outputsOf(replica, scope))
      yield outputs.filter(({ digest }) => this.#deps.store.isListed(digest))
  }

  /** Uploads the local blobs that the bucket lacks. Does not rewrite blobs in old packs or fetch from other nodes. */
  async #saveAbsent(
    first: readonly ContentRef[],
    batches: AsyncIterable<ContentRef[]>,
    signal: AbortSignal,
  ): Promise<void> {
    const { bucket, store } = this.#deps
    const holder = bucketHolder(bucket.reader)
    const read: FsBlobStore['read'] = async (digest, bytesMax) =>
      (await store.peek(digest, bytesMax)) ?? bucket.served.read(digest, bytesMax)
    const gatherer = { ...this.#gatherer, served: { read }, bring: async () => undefined }
    let absent: BlobRef[] = []
    const add = async (entries: readonly ContentRef[]): Promise<void> => {
      signal.throwIfAborted()
      for await (const [, refs = []] of gatherBlobs(gatherer, entries)) {
        signal.throwIfAborted()
        for (const ref of await findUnconfirmed(refs, [holder])) absent.push(ref)
        if (absent.length < BLOBS_PER_SAVE) continue
        await this.#writer.save(absent, [], signal)
        absent = []
      }
    }
    await add(first)
    for await (const entries of batches) await add(entries)
    await this.#writer.save(absent, [], signal)
  }

  /** Uploads everything again if the bucket's objects were deleted, or its URL now points to another server. */
  async #noteLosses(replica: CacheReplica | undefined): Promise<void> {
    const {
      clock,
      log,
      bucket: { view, quota },
    } = this.#deps
    if (werePacksLost(view, view.vanished, quota.bytes)) {
      log.warn({ packs: view.vanished.size }, 'the bucket has lost objects; data is saved again')
      this.#lossWallMs = Math.floor(clock.wallMs())
      this.#mustRewind = true
    }
    view.vanished.clear()
    if (!this.#mustRewind || replica === undefined) return
    await this.#caches.rewind(replica)
    const { signal } = this.#lifetime
    await this.#saveAbsent([], this.#cachedOutputs(replica, 'recent'), signal)
    this.#mustRewind = false
  }

  get pins(): Pin[] {
    return this.#holds.pins
  }

  /** Removes a pin from the bucket, and returns it if it was there. Throws MESH0510 to MESH0512. */
  unpin(digest: Digest): Promise<Pin | undefined> {
    return this.#holds.release(digest, this.#lifetime.signal)
  }

  async #run(signal: AbortSignal): Promise<void> {
    const { log, bucket } = this.#deps
    try {
      const hasMore = await this.#queue.run(() => this.#round(signal))
      if (this.#failure !== undefined) log.info('the bucket works again')
      this.#failure = undefined
      if (this.#workPoller.batch === undefined) this.#workPoller.changed()
      if (!hasMore && this.#workPoller.batch === undefined)
        await bucket.wakeUp.wait(ROUND_MS, signal)
      if (bucket.reader.failure !== undefined) throw bucket.reader.failure
    } catch (error) {
      if (signal.aborted) return
      if (this.#failure === undefined) log.warn({ reason: messageOf(error) }, 'the bucket failed')
      this.#failure = error
      this.#workPoller.changed()
      throw error
    }
  }

  /** Runs one round of bucket maintenance. Returns true if more work is ready. */
  async #round(signal: AbortSignal): Promise<boolean> {
    const { bucket, caches } = this.#deps
    const { view, reader } = bucket
    if (reader.failure !== undefined || this.#holds.hasDeleted) await this.#refresh()
    await this.#refreshAfter(LISTING_MS.idle)
    const replica = await (await caches.ifOpen())?.indexed()
    await this.#noteLosses(replica)
    if (replica !== undefined) await this.#caches.restore(replica, signal)
    if (!this.#hasRestored) replica?.replica.grown.ring()
    this.#hasRestored = replica !== undefined
    const isBehind = (): boolean =>
      replica !== undefined && this.#workPoller.savesCaches && this.#caches.isBehind(replica)
    this.#areCachesBehind = isBehind()
    if (view.doomed.values().some((pack) => isPackDeletable(view, pack)))
      await deleteMarkedPacks(bucket, [], signal)
    let hasMore = await this.#holds.round(signal)
    const { batch } = this.#workPoller
    if (batch !== undefined)
      await this.#paced('outputs', async () => {
        this.#workPoller.finish(await this.#saveOutputs(batch.entries, signal))
        return batch.entries.length === BATCH_ENTRIES_MAX
      })
    const isDue = this.#failure !== undefined || this.#mayWrite('caches')
    if (replica !== undefined && isBehind() && isDue)
      hasMore = (await this.#paced('caches', () => this.#caches.save(replica, signal))) || hasMore
    this.#areCachesBehind = isBehind()
    if (!bucket.quota.isPending)
      await freeBucketSpace(bucket, { neededBytes: 0, spared: new Set() }, signal)
    return hasMore
  }

  get #isWell(): boolean {
    return this.#failure === undefined && this.#deps.bucket.view.refreshedAtMs !== undefined
  }

  #mayWrite(what: string): boolean {
    return this.#isWell && this.#pace.waitMs(what, this.#deps.clock.nowMs()) === 0
  }

  /** Runs an upload, which returns whether its batch was full. Only a partly filled pack counts toward the rate limit. */
  async #paced(what: string, save: () => Promise<boolean>): Promise<boolean> {
    await this.#refreshAfter(LISTING_MS.writing)
    const { packCount } = this.#writer
    const wasFull = await save()
    if (!wasFull && this.#writer.packCount === packCount + 1)
      this.#pace.spend(what, 1, this.#deps.clock.nowMs())
    return wasFull
  }

  /** Saves the outputs and returns the digests of those that were unavailable. */
  async #saveOutputs(entries: readonly ContentRef[], signal: AbortSignal): Promise<Digest[]> {
    const failed: Digest[] = []
    const group = new Map<Digest, BlobRef[]>()
    let blobCount = 0
    const flush = async (): Promise<void> => {
      const lost = await this.#writer.save([...group.values()].flat(), [], signal)
      for (const [root, refs] of group)
        if (refs.some(({ digest }) => lost.has(digest))) failed.push(root)
      group.clear()
      blobCount = 0
    }
    for await (const [{ digest }, refs] of gatherBlobs(this.#gatherer, entries)) {
      if (refs === undefined) failed.push(digest)
      else group.set(digest, refs)
      blobCount += refs?.length ?? 0
      if (blobCount >= BLOBS_PER_SAVE) await flush()
    }
    await flush()
    return failed
  }

  /** Fetches blobs that are to be written again, and that only the bucket has. */
  async #obtain(refs: readonly BlobRef[]): Promise<void> {
    const { bucket, store, blobs } = this.#deps
    const absent = refs.filter(({ digest }) => !store.isListed(digest))
    try {
      await blobs.fromBucket(absent, this.#lifetime.signal)
    } catch (error) {
      if (!hasCode(error, 'MESH0501')) throw error
    }
    if (bucket.reader.failure !== undefined) throw bucket.reader.failure
  }

  async #refreshAfter(msPerRequest: number): Promise<void> {
    const { clock, bucket } = this.#deps
    const { refreshedAtMs = -Infinity, objectCount } = bucket.view
    const requestCount = 1 + Math.floor(objectCount / OBJECTS_PER_REQUEST)
    const ageMsMax = Math.min(LISTING_MS_MAX, msPerRequest * requestCount)
    if (clock.nowMs() - refreshedAtMs >= ageMsMax) await this.#refresh()
  }

  /** Lists the bucket. A failed listing also disables reads, whereas a failed write does not. */
  async #refresh(): Promise<void> {
    const { view, reader } = this.#deps.bucket
    try {
      await view.refresh(this.#lifetime.signal)
      reader.failure = undefined
    } catch (error) {
      if (error instanceof MeshError && hasCode(error, 'MESH0510', 'MESH0511'))
        reader.failure = error
      throw error
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#lifetime.abort(new MeshError('MESH0108', 'the node is stopping'))
    await Promise.all(this.#tasks.map((task) => task[Symbol.asyncDispose]()))
    await this.#queue.settled()
  }
}
