/**
 * Reads blobs through a store node when this node and their holders cannot connect. The coordinator has the entries copied
 * to the store node, and this node reads each blob from there as soon as it arrives.
 */
import type { Logger } from 'pino'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { SourceError, type BlobSource } from '../../store/blob-source.ts'
import { lazySource } from '../../store/cas/lazy-source.ts'
import type { SourceHealth } from '../../store/fetch/source-health.ts'
import type { FetchRelay } from '../../store/fetch/source-plan.ts'
import { PROXY_FETCH_SOURCES_MAX } from '../../wire/blobs/cas-messages.ts'
import { isChunked } from '../../wire/blobs/chunk-list.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import { blobOf, type Entry } from '../../wire/core/tree.ts'
import type { BlobIndexClient } from './blob-index-client.ts'
import { firstReachableSource, type PeerSources } from './peer-sources.ts'

/** Maximum number of store nodes to try in turn. */
const STORES_TRIED_MAX = 4

interface StoreRelayDeps {
  readonly log: Logger
  readonly health: SourceHealth
  readonly index: Pick<BlobIndexClient, 'locate' | 'recentStores'>
  readonly peers: Pick<PeerSources, 'of' | 'recordsOf' | 'linkTo' | 'attribute'>
}

interface Copy {
  /** Sources that can serve blobs while the copy to the store node is still running. */
  readonly early: readonly BlobSource[]
  /** The sources of the store node that has got all entries; empty if none has. */
  readonly done: Promise<readonly BlobSource[]>
}

/** Routes one download through a store node that both sides can reach. Starts no new transfer once disposed. */
export class StoreRelay implements FetchRelay, Disposable {
  readonly #deps: StoreRelayDeps
  readonly #entries: readonly Entry[]
  readonly #signal: AbortSignal
  #isOver = false
  #copy: Promise<Copy> | undefined
  /** The source that passes blobs on, for as long as the copy to the store node runs. */
  #passing: BlobSource | undefined
  found: readonly BlobSource[] = []

  constructor(
    deps: StoreRelayDeps,
    options: { readonly entries: readonly Entry[]; readonly signal: AbortSignal },
  ) {
    this.#deps = deps
    this.#entries = options.entries
    this.#signal = options.signal
  }

  get isUsed(): boolean {
    return this.#copy !== undefined
  }

  async find(others: readonly BlobSource[]): Promise<readonly BlobSource[]> {
    // A detour does not help a holder that is busy or on a slow link: it would send everything once more.
    const hopeful = others.filter((source) => !this.#deps.health.hasOnlyFailed(source))
    if (others.length === 0 || (await firstReachableSource(hopeful)) !== undefined || this.#isOver)
      return []
    const { early, done } = await (this.#copy ??= this.#begin(others))
    // Ignore an unreachable index: the direct sources may still deliver.
    return early.length > 0 ? early : await done.catch(() => [])
  }

  /** Waits until a store node has all entries. Used after the direct sources in `others` have failed. */
  async use(others: readonly BlobSource[]): Promise<readonly BlobSource[]> {
    return (await (this.#copy ??= this.#begin(others))).done
  }

  /**
   * Repeats `ask` until it has an answer, or the copy to the store node has ended. A busy node can miss a query, and the
   * complete copy may be minutes away. `ask` needs a timeout: without an answer, the source waits for that copy.
   */
  async askWhileCopying<T>(
    ask: (source: BlobSource) => Promise<T | undefined>,
  ): Promise<T | undefined> {
    while (this.#passing !== undefined) {
      const answer = await ask(this.#passing)
      if (answer !== undefined) return answer
    }
    return undefined
  }

  async #begin(others: readonly BlobSource[]): Promise<Copy> {
    const { index, peers } = this.#deps
    const holders = peers.recordsOf(others)
    const failed = holders.map(({ peerId }) => peerId)
    const stores = await index.recentStores(this.#signal).catch(() => [])
    let chosen: PeerRecord | undefined
    const blocked: string[] = []
    for (const store of stores.filter(({ peerId }) => !failed.includes(peerId))) {
      if ((await firstReachableSource(peers.of([store]))) !== undefined) {
        chosen = store
        break
      }
      blocked.push(store.peerId)
    }
    // Report unreachable store nodes as failed too, so that the coordinator copies to the reachable one found above.
    const done = this.#copyAll(chosen === undefined ? failed : [...failed, ...blocked])
    done.catch(() => {
      this.#copy = undefined
      this.found = []
    })
    if (chosen === undefined || holders.length === 0) return { early: [], done }
    this.#passing = this.#through(chosen, holders.slice(0, PROXY_FETCH_SOURCES_MAX), done)
    const end = (): void => (this.#passing = undefined)
    done.then(end, end)
    this.found = [this.#passing]
    return { early: this.found, done }
  }

  async #copyAll(failed: string[]): Promise<readonly BlobSource[]> {
    const { log, index } = this.#deps
    const refs = this.#entries.flatMap((entry) => blobOf(entry) ?? [])
    for (let tries = 0; tries < STORES_TRIED_MAX; tries += 1) {
      const { peers } = await index.locate({ refs, entries: this.#entries, failed }, this.#signal)
      log.debug(
        { failed, by: peers.map(({ name }) => name) },
        'sources are out of reach: a store node was asked to get their blobs',
      )
      this.found = this.#deps.peers.of(peers)
      if (peers.length === 0 || (await firstReachableSource(this.found)) !== undefined) break
      failed.push(...peers.map(({ peerId }) => peerId))
    }
    return this.found
  }

  /** Returns a source whose reads wait until the store node has the data. */
  #through(store: PeerRecord, from: readonly PeerRecord[], done: Copy['done']): BlobSource {
    const { peers } = this.#deps
    const name = `${from.map((holder) => holder.name).join(', ')} (through ${store.name})`
    const copied = async (): Promise<BlobSource> => {
      const source = await firstReachableSource(await done)
      if (source === undefined) throw new SourceError('failed', 'no store node could get it')
      return source
    }
    const forwarded = async (
      refs: readonly BlobRef[],
      signal: AbortSignal,
    ): Promise<BlobSource> => {
      const link = await peers.linkTo(store, signal)
      await link.offer(refs, { from, signal })
      return link.source
    }
    const holding = (refs: readonly BlobRef[], signal: AbortSignal): Promise<BlobSource> =>
      raceWithAbort(Promise.any([copied(), forwarded(refs, signal)]).catch(copied), signal)
    const whole = lazySource(name, (signal) => raceWithAbort(copied(), signal))
    const source: BlobSource = {
      ...whole,
      async fetch(ref, range) {
        // Wait for the whole copy of a chunked blob: only swarm transfers can read a partial blob.
        return (isChunked(ref.size) ? whole : await holding([ref], range.signal)).fetch(ref, range)
      },
      async sizeOf(digest, { signal }) {
        const ask = async (): Promise<number | undefined> => {
          const link = await peers.linkTo(store, signal)
          return link.forwardedSizeOf(digest, { from, signal })
        }
        return (await ask().catch(() => undefined)) ?? whole.sizeOf?.(digest, { signal })
      },
      async chunkList(digest, { size, signal }) {
        const holder = size === undefined ? whole : await holding([{ digest, size }], signal)
        return holder.chunkList?.(digest, { signal })
      },
      async *fetchMany(refs, options) {
        yield* (await holding(refs, options.signal)).fetchMany?.(refs, options) ?? []
      },
    }
    peers.attribute(source, store)
    return source
  }

  [Symbol.dispose](): void {
    this.#isOver = true
  }
}
