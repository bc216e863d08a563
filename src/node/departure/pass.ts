/**
 * One pass over a node's data, which finds everything that neither the bucket nor a staying store node confirms.
 * `mesh nodes check` only counts that data; a hand-over copies it first, and counts the rest.
 */
import { messageOf } from '../../base/errors.ts'
import { listReachableBlobs } from '../../store/reachable-blobs.ts'
import { retainedToBlobEntry } from '../../store/incomplete-entries.ts'
import type { ContentRef } from '../../wire/blobs/bucket.ts'
import type { CacheEntry } from '../../wire/caches/cache-messages.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import {
  markUnsafeToRemove,
  REPORT_ITEMS_MAX,
  OFFERED_BLOBS_MAX,
  ONLY_STORES_HAND_OVER,
  type HandOverPlan,
  type NodeRemovalCheck,
  type Successor,
} from '../../wire/caches/hand-over.ts'
import type { Pin } from '../../wire/blobs/storage.ts'
import type { Entry } from '../../wire/core/tree.ts'
import { findUnconfirmed } from '../blobs/verified-copies.ts'
import type { BucketSaver, BucketContents } from '../bucket/bucket-saver.ts'
import { isImagePin } from '../bucket/hold-controller.ts'
import { cidOfPin } from './handed-pins.ts'
import type { HandOverReceiverDeps } from './hand-over-receiver.ts'
import {
  Successors,
  type HandOverPassOptions,
  type OfferedBlob,
  type SuccessorsDeps,
} from './successors.ts'

const ENTRIES_PER_OFFER = 256
/** Maximum number of digests tracked for deduplication; beyond it, shared blobs may be counted twice. */
const SEEN_MAX = 250_000

export interface HandOverPassDeps
  extends SuccessorsDeps, Pick<HandOverReceiverDeps, 'caches' | 'handedPins'> {
  readonly saver: Pick<BucketSaver, 'settle'> | undefined
  readonly recentOutputs: () => readonly Entry[]
  readonly newBlobs: () => readonly BlobRef[]
}

export class HandOverPass {
  readonly #deps: HandOverPassDeps
  readonly #plan: HandOverPlan
  readonly #options: HandOverPassOptions
  readonly #successors: Successors
  readonly #keepers: readonly Successor[]
  readonly #seen = new Set<Digest>()
  readonly #problems: string[] = []
  readonly #lone = { blobs: 0, bytes: 0, images: new Array<string>(), pins: new Array<string>() }
  readonly #loneEntries = new Map<string, number>()
  /** The bucket's contents; undefined without a working bucket. */
  #bucket: BucketContents | undefined
  #isComplete = true
  #blobCount = 0
  /** The latest use of any blob that a scan of the store has found. */
  #scannedUpToWallMs = -Infinity

  constructor(deps: HandOverPassDeps, plan: HandOverPlan, options: HandOverPassOptions) {
    this.#deps = deps
    this.#plan = plan
    this.#options = options
    this.#successors = new Successors(deps, options)
    this.#keepers = plan.successors.filter(({ isKeeper }) => isKeeper)
  }

  get copiedBlobs(): number {
    return this.#successors.copiedBlobs
  }

  /** Undefined if the pass has offered nothing. */
  get offered(): HandOverPassOptions['offered'] {
    return this.#seen.size === 0 ? undefined : offeredBy(this.#seen, this.#scannedUpToWallMs)
  }

  /** Runs the pass, starting with data that cannot be rebuilt. After an abort, reports all unconfirmed data. */
  async run(): Promise<NodeRemovalCheck> {
    const { store, caches, self, recentOutputs, newBlobs } = this.#deps
    const { images, sources, isCut, successors } = this.#plan
    const isHere = ({ digest, size }: BlobRef): boolean => size > 0 && store.isListed(digest)
    const recent = recentOutputs().flatMap((entry) => (entry.kind === 'symlink' ? [] : entry))
    const outputs = [...recent, ...this.#plan.outputs].filter(isHere)
    await this.#settleBucket(outputs)
    await this.#pins()
    for (const image of images.filter(isHere)) {
      const left = await this.#place(await this.#blobsOf(image), successors)
      if (left.length > 0) this.#lone.images.push(image.name)
    }
    const replica = await (await caches.ifOpen())?.indexed()
    const hasUnsaved = replica !== undefined && this.#bucket?.hasCaches !== true
    const isRootsIndex = replica === undefined && caches.index.cacheSet.isRoot
    if (hasUnsaved || isRootsIndex) await this.#entries()
    const keepsAll = isCut || (self().roles.includes('store') && this.#bucket === undefined)
    if (keepsAll && successors.length === 0 && this.#bucket === undefined) this.#countStore()
    else {
      // Readers of a cache look for its values only at the nodes that serve caches.
      const isValue = ({ digest }: BlobRef): boolean => replica?.table.isValue(digest) === true
      const placeEach = async (refs: AsyncIterable<BlobRef> | Iterable<BlobRef>): Promise<void> =>
        this.#placeAll(refs, (ref) => (isValue(ref) ? this.#keepers : successors))
      await placeEach(this.#below([...sources.filter(isHere), ...outputs]))
      await placeEach(newBlobs().filter((ref) => (keepsAll || isValue(ref)) && isHere(ref)))
      const scans = this.#options.skipsOldBlobs !== true
      // Before a deadline, values are worth a scan of their own.
      const valuesFirst = replica !== undefined && (!keepsAll || this.#options.isStop === true)
      if (scans && valuesFirst)
        await this.#placeAll(store.list(), (ref) => (isValue(ref) ? this.#keepers : undefined))
      for await (const cached of this.#bucket?.outputs() ?? []) {
        if (!this.#goesOn()) break
        await placeEach(this.#below(cached))
      }
      if (scans && keepsAll && !valuesFirst) await placeEach(store.list())
      else if (scans && keepsAll)
        await this.#placeAll(store.list(), (ref) => (isValue(ref) ? undefined : successors))
    }
    return this.#report()
  }

  /** Like `run`, for the pins alone. */
  async runForPins(): Promise<NodeRemovalCheck> {
    await this.#settleBucket([])
    await this.#pins()
    return this.#report()
  }

  async #pins(): Promise<void> {
    const { store, handedPins } = this.#deps
    for (const pin of store.pins.list()) {
      if (isImagePin(pin)) continue
      // A pin whose blob is not here loses nothing with this node.
      if (pin.size > 0 && store.isListed(pin.digest) && !(await this.#pin(pin))) {
        this.#lone.pins.push(cidOfPin(pin))
        // A stop after a revocation reaches nobody, and so says nothing against an earlier hand-over.
        if (this.#options.lacksRoot !== true && !this.#options.signal.aborted)
          handedPins.remove(pin)
      } else if (this.#options.isStop === true || this.#options.proof().isIndexOnly !== true)
        handedPins.add(pin)
    }
  }

  async #settleBucket(outputs: readonly ContentRef[]): Promise<void> {
    const { copies, proof, signal } = this.#options
    const unsaved = copies ? { outputs, isLastKeeper: this.#keepers.length === 0 } : undefined
    try {
      this.#bucket = await this.#deps.saver?.settle(
        unsaved,
        proof().isIndexOnly === true ? 'recent' : 'all',
        signal,
      )
    } catch (error) {
      this.#problems.push(`the bucket failed: ${messageOf(error)}`)
    }
  }

  /** Reports all blobs as existing only here, using the store's totals so that a standalone node stops without a scan. */
  #countStore(): void {
    const { count, bytes } = this.#deps.store.stats()
    Object.assign(this.#lone, { blobs: bytes > 0 ? count : 0, bytes })
  }

  /** Hands over a pin, and returns whether it is safe. A single successor must have both the pin and all of its blobs. */
  async #pin({ digest, size, kind, label, atWall }: Pin): Promise<boolean> {
    if (this.#bucket?.hasPin(digest) === true) return true
    const pin = { digest, size, kind, label, atWall }
    const { successors } = this.#plan
    const refs = await this.#blobsOf(pin)
    const hasBlobs = async (to: Successor): Promise<boolean> =>
      (await this.#successors.place(refs, [to], { countsBucket: false })).length === 0
    const hasPin = async (
      to: Successor,
      { takes }: { readonly takes: boolean },
    ): Promise<boolean> => (await this.#successors.offer(to, { takes, pin }))?.lacksPin === false
    for (const to of successors)
      if ((await hasPin(to, { takes: false })) && (await hasBlobs(to))) return true
    const { roles } = this.#deps.self()
    if (!roles.includes('store') && !roles.includes('root'))
      this.#problems.push(ONLY_STORES_HAND_OVER)
    else if (this.#options.copies)
      for (const to of successors)
        if ((await hasBlobs(to)) && (await hasPin(to, { takes: true }))) return true
    return false
  }

  /** Offers the part of the change log that the most advanced keeper has not read. */
  async #entries(): Promise<void> {
    const { table, cacheSet } = this.#deps.caches.index
    const caches = new Map([...cacheSet.held].filter(([id]) => cacheSet.shared(id) !== undefined))
    const { head } = table
    const count = (id: string, entries: number): void => {
      const name = caches.get(id)?.name ?? id
      if (entries > 0) this.#loneEntries.set(name, (this.#loneEntries.get(name) ?? 0) + entries)
    }
    let best: { readonly to: Successor; readonly position: number } | undefined
    for (const to of this.#keepers) {
      const answer = await this.#successors.offer(to, { takes: false, entries: [] })
      if (answer === undefined) continue
      // Start from 0 if the position refers to a lost log or to another root's log.
      const position = answer.position > head || answer.log !== table.id ? 0 : answer.position
      if (position > (best?.position ?? -1)) best = { to, position }
    }
    if (best === undefined) {
      for (const id of caches.keys()) count(id, table.usageOf(id).entries)
      return
    }
    for (let after = best.position, hasMore = true; hasMore && this.#goesOn();) {
      const changes = await table.changes(after, ENTRIES_PER_OFFER)
      const entries: CacheEntry[] = changes.entries.filter(({ cache }) => caches.has(cache))
      const answer = await this.#successors.offer(best.to, { takes: this.#options.copies, entries })
      for (const [at, { cache }] of entries.entries())
        if (answer?.entries.includes(at) !== false) count(cache, 1)
      ;({ upTo: after, hasMore } = changes)
    }
  }

  /** Returns the entry's local blobs. Of an incomplete tree, they may be the part that no other node has. */
  async #blobsOf(root: ContentRef): Promise<BlobRef[]> {
    const { store } = this.#deps
    const unmarked = { sizeOf: store.sizeOf.bind(store), read: store.peek.bind(store) }
    const refs = await listReachableBlobs(unmarked, [retainedToBlobEntry(root)], {
      mayBePartial: true,
    })
    return refs.filter(({ digest, size }) => size > 0 && store.isListed(digest))
  }

  async *#below(roots: readonly ContentRef[]): AsyncGenerator<BlobRef> {
    for (const root of roots) yield* await this.#blobsOf(root)
  }

  /** `nodesFor` returns the nodes whose copy of a blob counts, or undefined to skip the blob. */
  async #placeAll(
    refs: AsyncIterable<OfferedBlob> | Iterable<OfferedBlob>,
    nodesFor: (ref: BlobRef) => readonly Successor[] | undefined,
  ): Promise<void> {
    const batches = new Map<readonly Successor[], Map<Digest, OfferedBlob>>()
    let count = 0
    for await (const ref of refs) {
      if (++count % OFFERED_BLOBS_MAX === 0 && !this.#goesOn()) break
      this.#scannedUpToWallMs = Math.max(this.#scannedUpToWallMs, ref.usedAtWallMs ?? -Infinity)
      const nodes = ref.size === 0 || this.#seen.has(ref.digest) ? undefined : nodesFor(ref)
      if (nodes === undefined) continue
      const batch = batches.get(nodes) ?? new Map<Digest, OfferedBlob>()
      batches.set(nodes, batch.set(ref.digest, ref))
      if (batch.size < OFFERED_BLOBS_MAX) continue
      batches.delete(nodes)
      await this.#place([...batch.values()], nodes)
    }
    for (const [nodes, batch] of batches) await this.#place([...batch.values()], nodes)
  }

  /** Offers the blobs to the successors. Counts and returns the blobs that still exist only on this node. */
  async #place(refs: readonly OfferedBlob[], nodes: readonly Successor[]): Promise<BlobRef[]> {
    const unsaved = await findUnconfirmed(refs, this.#bucket ? [this.#bucket] : [])
    // Rely on the successors' view of the bucket only if this node has no access to it; its own listing is newer.
    const countsBucket = this.#deps.saver === undefined
    const left = await this.#successors.place(unsaved, nodes, { countsBucket })
    for (const { size } of left.filter(({ digest }) => !this.#seen.has(digest))) {
      this.#lone.blobs += 1
      this.#lone.bytes += size
    }
    if (this.#seen.size < SEEN_MAX) for (const { digest } of refs) this.#seen.add(digest)
    this.#blobCount += refs.length
    this.#options.onProgress?.(this.#blobCount, this.#options.proof())
    return left
  }

  /** Returns whether to continue. Call only while work remains, since an abort marks the pass incomplete. */
  #goesOn(): boolean {
    this.#isComplete &&= !this.#options.signal.aborted
    return this.#isComplete
  }

  #report(): NodeRemovalCheck {
    const { blobs, bytes, images, pins } = this.#lone
    const caches = [...this.#loneEntries].map(([name, entries]) => ({ name, entries }))
    const { hasCopiedAgain } = this.#successors
    const isSafe =
      this.#isComplete &&
      !hasCopiedAgain &&
      blobs + images.length + pins.length + caches.length === 0
    const problems = [
      ...(this.#options.signal.aborted
        ? ['the time ran out, so the counts may be incomplete; raise --drain-deadline']
        : []),
      ...(hasCopiedAgain
        ? [
            'blobs had to be copied twice, so the other store nodes may lack space for all; see mesh du there',
          ]
        : []),
      ...new Set(this.#problems),
      ...[...this.#successors.problems].map(([name, problem]) => `${name}: ${problem}`),
    ]
    const check = {
      node: this.#deps.self().name,
      isSafe,
      blobs,
      bytes,
      problems: [],
      images: images.slice(0, REPORT_ITEMS_MAX),
      pins: pins.slice(0, REPORT_ITEMS_MAX),
      caches: caches.slice(0, REPORT_ITEMS_MAX),
    }
    return isSafe ? check : markUnsafeToRemove(check, ...problems)
  }
}

/** Where `seen` is cut short, a blob was offered if it was in the store during the scan. */
const offeredBy =
  (seen: ReadonlySet<Digest>, scannedUpToWallMs: number) =>
  ({ digest, usedAtWallMs = Infinity }: OfferedBlob): boolean =>
    seen.has(digest) || (seen.size >= SEEN_MAX && usedAtWallMs <= scannedUpToWallMs)
