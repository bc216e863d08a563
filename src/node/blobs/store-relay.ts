/** The way of blobs whose holders are behind a firewall: a store node that both sides reach gets them. */
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import type { BlobSource } from '../../store/blob-source.ts'
import type { SourceHealth } from '../../store/fetch/source-health.ts'
import type { Relay } from '../../store/fetcher.ts'
import type { PeerRecord } from '../../wire/peer-record.ts'
import { blobOf, type Entry } from '../../wire/tree.ts'
import type { BlobIndexClient } from './blob-index-client.ts'
import { isOutOfReach } from './out-of-reach.ts'

/** Store nodes that are asked one after the other until this node can read from one. */
const STORES_TRIED_MAX = 4

interface StoreRelayDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly health: SourceHealth
  readonly index: Pick<BlobIndexClient, 'locate'>
  readonly sourcesOf: (peers: readonly PeerRecord[]) => readonly BlobSource[]
  readonly peerIdOf: (source: BlobSource) => string | undefined
}

/** For these entries, once. Disposing of it keeps the way from being begun. */
export class StoreRelay implements Relay, Disposable {
  readonly #deps: StoreRelayDeps
  readonly #entries: readonly Entry[]
  readonly #signal: AbortSignal
  #isOver = false
  #used: Promise<readonly BlobSource[]> | undefined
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
    return this.#used !== undefined
  }

  async find(others: readonly BlobSource[]): Promise<readonly BlobSource[]> {
    if (!(await isOutOfReach(this.#deps, others, this.#signal)) || this.#isOver) return []
    // The others may give it after all, also where the index cannot be asked.
    return await this.use(others).catch(() => [])
  }

  /** Without waiting for the others, which cannot be used. */
  use(others: readonly BlobSource[]): Promise<readonly BlobSource[]> {
    this.#used ??= this.#ask(others).catch((error: unknown) => {
      this.#used = undefined
      throw error
    })
    return this.#used
  }

  async #ask(others: readonly BlobSource[]): Promise<readonly BlobSource[]> {
    const { log, index, sourcesOf, peerIdOf } = this.#deps
    const refs = this.#entries.flatMap((entry) => blobOf(entry) ?? [])
    const failed = [...new Set(others.flatMap((other) => peerIdOf(other) ?? []))]
    const names = others.map(({ name }) => name)
    for (let tries = 0; tries < STORES_TRIED_MAX; tries += 1) {
      const question = { refs, entries: this.#entries, failed }
      const { peers } = await index.locate(question, this.#signal)
      const by = peers.map(({ name }) => name)
      log.debug(
        { sources: names, by },
        'sources are out of reach: a store node was asked to get their blobs',
      )
      this.found = sourcesOf(peers)
      if (this.found.length > 0 || peers.length === 0) break
      // A store without an address that this node could use, such as the holder itself: the index cannot know that.
      failed.push(...peers.map(({ peerId }) => peerId))
    }
    return this.found
  }

  [Symbol.dispose](): void {
    this.#isOver = true
  }
}
