/** The order of a fetch's sources: the caller's hints, then located peers, then mirrors, then a relay. */
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import type { BlobSource } from '../blob-source.ts'
import { awaitWithTimeout } from '../stall-limit.ts'
import type { SourceHealth } from './source-health.ts'
import { SOURCE_LACKS_BLOB, SourceQueue } from './source-queue.ts'

/** Timeout for locating peers, after which the fetch proceeds without them. */
const LOCATE_MS = 2_000

/** Fetches blobs through an intermediate node. */
export interface FetchRelay {
  /** Store nodes that pass blobs on from unreachable holders; they are tried first from then on. */
  readonly found: readonly BlobSource[]
  /** Finds an intermediate node. Called when none of `others`, which may have the blob, has responded. */
  find(others: readonly BlobSource[]): Promise<readonly BlobSource[]>
}

/** Finds sources beyond the hints. Called at most once per fetch, for all its blobs. */
export type LocateSources = (
  refs: readonly BlobRef[],
  options: { readonly within?: BlobRef | undefined; readonly signal: AbortSignal },
) => Promise<ReadonlyMap<Digest, readonly BlobSource[]>>

export interface SourcePlanOptions {
  /** Sources that probably have the blobs, best first. */
  readonly hints?: readonly BlobSource[]
  readonly relay?: FetchRelay
  /** The tree that contains all requested blobs. */
  readonly within?: BlobRef
  readonly signal: AbortSignal
}

interface Deps {
  readonly clock: Clock
  readonly log: Logger
  readonly health: SourceHealth
  readonly mirrors: readonly BlobSource[]
  readonly locate?: LocateSources
}

interface QueueOptions {
  readonly isFit?: (source: BlobSource) => boolean
  /** The results of sources that were asked before, and are skipped now. */
  readonly results?: ReadonlyMap<string, string> | undefined
}

export class SourcePlan {
  readonly #deps: Deps
  readonly #refs: readonly BlobRef[]
  readonly #options: SourcePlanOptions
  #located: ReturnType<LocateSources> | undefined

  constructor(deps: Deps, refs: readonly BlobRef[], options: SourcePlanOptions) {
    this.#deps = deps
    this.#refs = refs
    this.#options = options
  }

  /** Returns the sources for some of the blobs. Peers are located only if the hints are not enough. */
  queue(refs: readonly BlobRef[], { isFit = () => true, results }: QueueOptions): SourceQueue {
    const { hints = [], relay } = this.#options
    const others = (): Promise<BlobSource[]> => this.#holdersOf(refs)
    const fit =
      (stage: () => Promise<readonly BlobSource[]>): (() => Promise<readonly BlobSource[]>) =>
      async () =>
        (await stage()).filter(isFit)
    const mayHave = ({ name }: BlobSource): boolean =>
      sourceQueue.results.get(name) !== SOURCE_LACKS_BLOB
    const sourceQueue: SourceQueue = new SourceQueue(
      this.#deps,
      [async () => [...(relay?.found ?? []), ...hints], others, async () => this.#deps.mirrors].map(
        fit,
      ),
      results,
      relay && fit(async () => relay.find([...hints, ...(await others())].filter(mayHave))),
    )
    return sourceQueue
  }

  /** Returns the sources for chunks, with all peers in one stage, since they share the work. */
  queueForChunks(ref: BlobRef, listSource: BlobSource): SourceQueue {
    // The peer that sent the chunk list is reachable, and may have just fetched the blob for this node.
    const known = [
      ...(listSource.kind === 'peer' ? [listSource] : []),
      ...(this.#options.hints ?? []),
    ]
    return new SourceQueue(this.#deps, [
      async () => [...known, ...(await this.#holdersOf([ref]))],
      async () => this.#deps.mirrors,
    ])
  }

  async #holdersOf(refs: readonly BlobRef[]): Promise<BlobSource[]> {
    const located = await (this.#located ??= this.#locate())
    return [...new Set(refs.flatMap(({ digest }) => located.get(digest) ?? []))]
  }

  /** A failed lookup yields no sources. */
  async #locate(): ReturnType<LocateSources> {
    const { locate, clock, log } = this.#deps
    const { within, signal } = this.#options
    if (locate === undefined) return new Map()
    try {
      return await awaitWithTimeout(
        clock,
        locate(this.#refs, { within, signal }),
        LOCATE_MS,
        () => new Error(`no answer in ${LOCATE_MS} ms`),
      )
    } catch (error) {
      signal.throwIfAborted()
      log.debug({ err: error, count: this.#refs.length }, 'blobs could not be located')
      return new Map()
    }
  }
}
