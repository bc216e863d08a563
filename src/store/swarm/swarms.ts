/** Manages the swarms in which this node downloads or seeds, and routes the CAS links' swarm messages to them. */
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import type { Random } from '../../base/random.ts'
import { encodeChunkList, type ChunkList } from '../../wire/blobs/chunk-list.ts'
import { isDigest, sha256, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import type { BlobStore } from '../blob-store.ts'
import type { RangeServer } from '../bulk/bulk-connection.ts'
import type { BulkRange } from '../bulk/frames.ts'
import type { SwarmHandler, SwarmPeerConnection, SwarmMessage } from '../cas/swarm-handler.ts'
import type { PartialBlob, PartialBlobs } from '../partial/partial-blobs.ts'
import { ChunkSet } from './chunk-set.ts'
import { Swarm } from './swarm.ts'
import {
  SwarmFetch,
  type CorruptPeers,
  type SwarmOutcome,
  type SwarmFetchDeps,
  type SwarmFetchOptions,
} from './swarm-fetch.ts'

/** Maximum number of concurrent swarms; joins for further blobs are refused and retried later. */
const SWARMS_MAX = 256

export interface SwarmsDeps extends SwarmFetchDeps {
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
  readonly store: Pick<BlobStore, 'sizeOf' | 'pathOf'>
  readonly partials: PartialBlobs
  readonly listOf: (digest: Digest) => Promise<ChunkList | undefined>
  /** Counts the bytes that go to peers without being read through the store. */
  readonly onServed: (byteCount: number) => void
}

export interface SwarmFetchResult {
  readonly end: SwarmOutcome
  /** Bytes reused from other blobs or from an earlier try. */
  readonly localBytes: number
}

export class Swarms implements SwarmHandler, RangeServer, Disposable {
  readonly #deps: SwarmsDeps
  readonly #swarms = new Map<Digest, Swarm>()
  /** Swarms being set up to seed a stored blob, because a peer asked to join. */
  readonly #entering = new Map<Digest, Promise<Swarm | undefined>>()
  readonly #listeners = new Set<(list: ChunkList) => void>()

  constructor(deps: SwarmsDeps) {
    this.#deps = deps
  }

  get count(): number {
    return this.#swarms.size
  }

  /** Downloads a blob into the store in chunks. On failure, received chunks are kept. Throws MESH0503 on a full disk. */
  async fetch(
    ref: BlobRef,
    list: ChunkList,
    options: SwarmFetchOptions,
  ): Promise<SwarmFetchResult> {
    const liars: CorruptPeers = new Map()
    let localBytes: number | undefined
    // A lost source may return, e.g. a laptop that changed networks, so retry as long as each round adds verified chunks.
    for (let bytesBefore = -1; ;) {
      await using partial = await this.#deps.partials.open(ref, list)
      await partial.fillFromLocal()
      const have = ChunkSet.fromBytes(partial.list.chunks.length, new Uint8Array(partial.bitmap()))
      let heldBytes = 0
      for (const chunk of have) heldBytes += partial.list.chunks[chunk]?.length ?? 0
      localBytes ??= heldBytes
      options.signal.throwIfAborted()
      if (heldBytes <= bytesBefore) return { end: 'no sources', localBytes }
      bytesBefore = heldBytes
      const end = await this.#complete({ partial, have, liars }, options)
      if (end !== 'no sources') return { end, localBytes }
    }
  }

  /** Calls back when peers can join this node in the swarm of the blob, which may be at once. */
  onEntered(digest: Digest, callback: (list: ChunkList) => void): Disposable {
    const listener = (list: ChunkList): void =>
      list.digest === digest ? callback(list) : undefined
    const swarm = this.#swarms.get(digest)
    if (swarm !== undefined) callback(swarm.list)
    this.#listeners.add(listener)
    return { [Symbol.dispose]: () => void this.#listeners.delete(listener) }
  }

  /** One round: fetches the missing chunks until all are here or no source is left. */
  async #complete(
    round: { readonly partial: PartialBlob; readonly have: ChunkSet; readonly liars: CorruptPeers },
    options: SwarmFetchOptions,
  ): Promise<SwarmOutcome> {
    const { partial, have, liars } = round
    const { ref } = partial
    let fetch: SwarmFetch | undefined
    if (!have.isFull) {
      const swarm = this.#enter(partial.list, have)
      fetch = new SwarmFetch(this.#deps, { swarm, partial, liars }, options)
      const end = await fetch.run()
      if (end !== 'done') return end
    }
    try {
      await partial.finish()
    } catch (error) {
      this.#swarms.get(ref.digest)?.end()
      if (!(error instanceof MeshError) || error.code !== 'MESH0502') throw error
      this.#deps.log.warn({ err: error }, 'chunk list was wrong')
      return 'list is wrong'
    }
    fetch?.judge()
    // Reads were refused while the blob was being committed, so members may think that we have no chunks.
    this.#swarms.get(ref.digest)?.tellAll()
    return 'done'
  }

  #enter(list: ChunkList, have: ChunkSet): Swarm {
    // End any stale swarm from before the blob was evicted.
    this.#swarms.get(list.digest)?.end()
    const swarm = new Swarm(this.#deps, {
      list,
      listDigest: sha256(encodeChunkList(list)),
      have,
      onIdle: () => {
        if (this.#swarms.get(list.digest) === swarm) this.#swarms.delete(list.digest)
      },
    })
    this.#swarms.set(list.digest, swarm)
    for (const listener of this.#listeners) listener(list)
    return swarm
  }

  receive(message: SwarmMessage, from: SwarmPeerConnection): void {
    const swarm = this.#swarms.get(message.digest)
    if (swarm !== undefined) swarm.receive(message, from)
    else if (message.type === 'join') void this.#welcome(message, from)
    else if (message.type === 'bits') from.tell({ type: 'leave', digest: message.digest })
  }

  /** Handles a join for a blob without a swarm, by seeding the blob if it is stored. */
  async #welcome(
    message: Extract<SwarmMessage, { type: 'join' }>,
    from: SwarmPeerConnection,
  ): Promise<void> {
    const { digest, size } = message
    let entering = this.#entering.get(digest)
    entering ??= this.#enterAsSeed({ digest, size }).finally(() => this.#entering.delete(digest))
    this.#entering.set(digest, entering)
    const swarm = await entering
    try {
      if (swarm === undefined) from.tell({ type: 'leave', digest })
      else swarm.receive(message, from)
    } catch (error) {
      this.#deps.log.warn({ err: error, peer: from.peerId }, 'peer could not be taken into a swarm')
    }
  }

  async #enterAsSeed(ref: BlobRef): Promise<Swarm | undefined> {
    const { store, listOf, log } = this.#deps
    if (this.#swarms.size >= SWARMS_MAX) return undefined
    try {
      if ((await store.sizeOf(ref.digest)) !== ref.size) return undefined
      const list = await listOf(ref.digest)
      // A fetch may have started a swarm during the await.
      const swarm = this.#swarms.get(ref.digest)
      if (swarm !== undefined || list === undefined) return swarm
      return this.#enter(list, ChunkSet.full(list.chunks.length))
    } catch (error) {
      log.warn({ err: error, digest: ref.digest }, 'chunk list could not be read for a swarm')
      return undefined
    }
  }

  linkEnded(link: SwarmPeerConnection): void {
    for (const swarm of this.#swarms.values()) swarm.linkEnded(link)
  }

  mayGive(peerId: string, digest: Digest, offset: number, length: number): boolean {
    return this.#swarms.get(digest)?.mayGive(peerId, offset, length) ?? true
  }

  asked(peerId: string, digest: Digest, offset: number, length: number): void {
    this.#swarms.get(digest)?.asked(peerId, offset, length)
  }

  async read(digest: Digest, offset: number, length: number): Promise<Uint8Array | undefined> {
    const bytes = await this.#deps.partials.find(digest)?.read(offset, length)
    this.#deps.onServed(bytes?.byteLength ?? 0)
    return bytes
  }

  sent(peerId: string, digest: Digest, offset: number, length: number): void {
    this.#swarms.get(digest)?.sent(peerId, offset, length)
  }

  async fileOf(peerId: string, { digest, offset, length }: BulkRange): Promise<string | undefined> {
    if (!isDigest(digest)) return undefined
    const { partials, store, log } = this.#deps
    this.asked(peerId, digest, offset, length)
    if (!this.mayGive(peerId, digest, offset, length)) return undefined
    try {
      return partials.find(digest)?.pathFor(offset, length) ?? (await store.pathOf(digest, false))
    } catch (error) {
      log.warn({ err: error, digest }, 'blob could not be read for a peer')
      return undefined
    }
  }

  served(peerId: string, { digest, offset, length }: BulkRange): void {
    this.#deps.onServed(length)
    if (isDigest(digest)) this.sent(peerId, digest, offset, length)
  }

  [Symbol.dispose](): void {
    for (const swarm of this.#swarms.values()) swarm.end()
  }
}
