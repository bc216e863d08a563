/** Keeps a link to each of the other nodes that serve caches, and fetches blobs from those that are connected. */
import type { BackgroundTask, BackgroundTasks } from '../../base/background-tasks.ts'
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { ConditionVariable } from '../../io/async/condition-variable.ts'
import type { CatalogNode } from '../../wire/caches/cache-catalog.ts'
import {
  CACHE_FRAME_BYTES_MAX,
  CACHE_ITEMS_MAX,
  HasBlobsResponse,
} from '../../wire/caches/cache-messages.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import { CACHE_PROTOCOL } from '../../wire/work/work-messages.ts'
import type { BlobTransfers } from '../blobs/blobs.ts'
import type { DataPlane } from '../blobs/data-plane.ts'
import type { Host } from '../links/libp2p-host.ts'
import { CacheLink } from './cache-link.ts'

const REDIAL = { firstMs: 200, maxMs: 10_000 }
/** Maximum time that a cache client waits for this node's first connections to its peers. */
const FIRST_DIAL_MS = 2_000
const HAS_MS = 3_000

export interface CachePeer {
  readonly node: CatalogNode
  readonly link: CacheLink
}

type FetchFrom = (held: readonly BlobRef[], from: PeerRecord) => Promise<unknown>

interface Wanted {
  node: CatalogNode
  link: CacheLink | undefined
  /** Whether at least one dial has finished, successfully or not. */
  wasDialled: boolean
  readonly task: BackgroundTask
}

export interface CachePeersDeps {
  readonly clock: Clock
  readonly tasks: BackgroundTasks
  readonly host: Pick<Host, 'open'>
  readonly plane: Pick<DataPlane, 'find'>
  readonly blobs: Pick<BlobTransfers, 'fetcher' | 'sourcesOf' | 'fromBucket'>
  readonly onLink: (peer: CachePeer) => void
}

export class CachePeers implements Disposable {
  readonly #deps: CachePeersDeps
  readonly #wanted = new Map<string, Wanted>()
  readonly #dialled: ConditionVariable
  readonly #lifetime = new AbortController()

  constructor(deps: CachePeersDeps) {
    this.#deps = deps
    this.#dialled = new ConditionVariable(deps.clock)
  }

  /** Connects to these nodes, and to no others. */
  want(nodes: readonly CatalogNode[]): void {
    const ids = new Set(nodes.map(({ record }) => record.peerId))
    for (const [peerId, { task, link }] of this.#wanted) {
      if (ids.has(peerId)) continue
      task.stop()
      link?.close()
      this.#wanted.delete(peerId)
    }
    for (const node of this.#lifetime.signal.aborted ? [] : nodes) {
      const known = this.#wanted.get(node.record.peerId)
      if (known !== undefined) known.node = node
      else this.#add(node)
    }
    this.redial()
  }

  /** Retries failed dials now. Call this when a peer connects, since its connection may be the only route to it. */
  redial(): void {
    for (const { link, task } of this.#wanted.values()) if (link === undefined) task.retryNow()
  }

  /** The connected cache nodes, in the order in which the caller listed them. */
  get connected(): CachePeer[] {
    return [...this.#wanted.values()].flatMap(({ node, link }) => (link ? [{ node, link }] : []))
  }

  get unreached(): CatalogNode[] {
    return [...this.#wanted.values()].flatMap(({ node, link }) => (link ? [] : [node]))
  }

  /** Returns the connected peers that match `fits`. If there are none, waits briefly for the initial dials. */
  async firstConnected(fits: (node: CatalogNode) => boolean): Promise<CachePeer[]> {
    const fitting = (): CachePeer[] => this.connected.filter(({ node }) => fits(node))
    const isKnown = (): boolean =>
      fitting().length > 0 || this.#wanted.values().every(({ wasDialled }) => wasDialled)
    await this.#dialled.until(isKnown, FIRST_DIAL_MS)
    return fitting()
  }

  #add(node: CatalogNode): void {
    const task = this.#deps.tasks.start('cache-link', (signal) => this.#link(wanted, signal), {
      backoff: REDIAL,
      everyMs: REDIAL.firstMs,
      // The status of the caches lists the nodes in `unreached`.
      isExpected: () => true,
    })
    const wanted: Wanted = { node, link: undefined, wasDialled: false, task }
    this.#wanted.set(node.record.peerId, wanted)
  }

  /** Connects, and waits until the link closes. A short-lived link counts as a failure. */
  async #link(wanted: Wanted, signal: AbortSignal): Promise<void> {
    const { clock, host, plane, onLink } = this.#deps
    const { peerId, name } = wanted.node.record
    try {
      const addresses = plane.find(wanted.node.record)?.addresses ?? []
      const options = { frameBytesMax: CACHE_FRAME_BYTES_MAX, signal }
      const channel = await host.open({ peerId, addresses }, CACHE_PROTOCOL, options)
      wanted.link = new CacheLink(clock, channel, name)
    } finally {
      wanted.wasDialled = true
      this.#dialled.ring()
    }
    const sinceMs = clock.nowMs()
    if (signal.aborted) wanted.link.close()
    else onLink({ node: wanted.node, link: wanted.link })
    await wanted.link.closed
    wanted.link = undefined
    if (clock.nowMs() - sinceMs <= REDIAL.maxMs)
      throw new MeshError('MESH0505', `the connection to ${name} was lost`)
  }

  /**
   * Fetches the blobs that connected nodes have, and returns their count. Queries the nodes directly, since the root's
   * index omits small blobs and may be down. Throws store errors and MESH0501.
   */
  async gather(
    refs: readonly BlobRef[],
    fetch: FetchFrom = (held, from) => this.#fetch(held, from),
  ): Promise<number> {
    const peers = await this.firstConnected(() => true)
    let count = 0
    for (let at = 0; at < refs.length && peers.length > 0; at += CACHE_ITEMS_MAX)
      count += await this.#gatherFrom(peers, refs.slice(at, at + CACHE_ITEMS_MAX), fetch)
    return count
  }

  /** Fetches each blob from the first node that reports it, so an unresponsive node delays only blobs that others lack. */
  async #gatherFrom(
    peers: readonly CachePeer[],
    refs: readonly BlobRef[],
    fetch: FetchFrom,
  ): Promise<number> {
    const rest = new Map(refs.map((ref) => [ref.digest, ref]))
    const wantedCount = rest.size
    const answers = new Map(
      peers.map((peer) => {
        const asked = peer.link.call({ method: 'has', blobs: [...refs] }, HasBlobsResponse, HAS_MS)
        const answer = asked.catch(() => ({ digests: [] }))
        return [peer, answer.then(({ digests }) => ({ peer, digests }))]
      }),
    )
    while (rest.size > 0 && answers.size > 0) {
      const { peer, digests } = await Promise.race(answers.values())
      answers.delete(peer)
      const held = digests.flatMap((digest) => rest.get(digest) ?? [])
      if (held.length === 0) continue
      await fetch(held, peer.node.record)
      for (const { digest } of held) rest.delete(digest)
    }
    return wantedCount - rest.size
  }

  #fetch(refs: readonly BlobRef[], from: PeerRecord): Promise<unknown> {
    const { blobs } = this.#deps
    return blobs.fetcher.fetchAll(refs, {
      hints: blobs.sourcesOf([from]),
      signal: this.#lifetime.signal,
    })
  }

  [Symbol.dispose](): void {
    this.#lifetime.abort(new MeshError('MESH0108', 'the node is stopping'))
    this.want([])
  }
}
