/** Serves the root's cache catalog to nodes, collects their reports, and chooses the nodes that serve caches. */
import { isDeepStrictEqual } from 'node:util'
import type { Logger } from 'pino'
import { SerialQueue } from '../../../io/async/serial-queue.ts'
import type { Clock } from '../../../base/clock.ts'
import { memoizeLast } from '../../../base/memoize-last.ts'
import { TokenBuckets } from '../../../base/token-bucket.ts'
import { ConditionVariable } from '../../../io/async/condition-variable.ts'
import { matchesWriter } from '../../../store/caches/entry-rules.ts'
import {
  CACHE_NODES_MAX,
  SIGNED_CATALOG_FORMAT,
  type CatalogNode,
  type EndpointUrls,
  type ReplicaState,
  type SignedByRoot,
  type CatalogSyncResponse,
  type CatalogSyncRequest,
} from '../../../wire/caches/cache-catalog.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import type { Signer } from '../../../wire/core/signature.ts'
import { signObject } from '../../../wire/core/signed-object.ts'
import { ephemeralMsOf } from '../../../wire/trust/reserved-tags.ts'
import { hasPermission } from '../../../wire/trust/roles.ts'
import { isLoopback } from '../../config/config-values.ts'
import type { Principal } from '../../trust/caller-authenticator.ts'
import { checkSenderIsNode } from '../../trust/check-sender.ts'
import type {
  CacheRegistry,
  CacheState,
  StoredCacheToken,
  StoredCacheNode,
} from './cache-registry.ts'
import {
  KEEPER_COUNT,
  awaitsSecondCopy,
  chooseCacheNodes,
  rankedKeepers,
  type CacheNodeCandidate,
} from './placement.ts'

/** Maximum duration of a long poll. Forwarding nodes time out after 15 s. */
const HOLD_MS = 10_000
/** Polling interval of nodes that serve no cache. */
const IDLE_MS = 2 * 60_000
/** Shorter polling interval, used while few nodes poll: they need to know the current keepers if the root fails. */
const EAGER_MS = 10_000
const EAGER_CALLS = { perSecond: 5, burst: 50 }
/** Retry delay for a node that is not yet known to the root, as behind a relay, or whose catalog is ahead of the root's. */
const UNKNOWN_MS = 1_000
/** Maximum time that a command waits for the nodes to apply its change. */
const CONFIRM_MS = 3_000
/** Number of standby keepers that also long-poll, so that they start as soon as they are chosen. */
const WAITING_KEEPERS = 8 * KEEPER_COUNT
const EAGER_ASKERS_MAX = 64

interface Asker {
  readonly sinceWallMs: number
  principal: Principal
  endpoint: EndpointUrls | undefined
  version: number
  replica?: ReplicaState
}

export interface CacheCatalogPublisherDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly signer: Signer
  readonly certificate: () => Uint8Array<ArrayBuffer> | undefined
  readonly cacheRegistry: CacheRegistry
  readonly self: () => PeerRecord
  /** Returns the record of a connected node or the root itself. */
  readonly recordOf: (peerId: string) => PeerRecord | undefined
  readonly hasBucket: (peerId: string) => boolean
  readonly isLeaving: (peerId: string) => boolean
  readonly isRevoked: (peerId: string) => boolean
  readonly isSuspended: (token: StoredCacheToken) => boolean
  /** Returns the tags of which a node needs one to hold caches; empty allows every store node. */
  readonly holderTags: () => readonly string[]
  readonly rulesVersion: () => number
  readonly signal: AbortSignal
}

export class CacheCatalogPublisher {
  readonly #deps: CacheCatalogPublisherDeps
  /** The connected store nodes and endpoints that poll the catalog. */
  readonly #askers = new Map<string, Asker>()
  readonly #changed: ConditionVariable
  readonly #confirmed: ConditionVariable
  readonly #eagerCalls = new TokenBuckets(EAGER_CALLS)
  readonly #startedAtMs: number
  #waiting = new Set<string>()
  readonly #placing = new SerialQueue()
  readonly #sign = memoizeLast((state: CacheState, ..._changes: readonly unknown[]) =>
    this.#signed(state),
  )

  constructor(deps: CacheCatalogPublisherDeps) {
    this.#deps = deps
    this.#startedAtMs = deps.clock.nowMs()
    this.#changed = new ConditionVariable(deps.clock)
    this.#confirmed = new ConditionVariable(deps.clock)
    deps.cacheRegistry.onChange(() => this.#changed.ring())
  }

  /** The common header of the cache catalogs and OIDC access grants that the root signs. */
  get head(): SignedByRoot {
    const { signer, certificate, cacheRegistry } = this.#deps
    return {
      v: 1,
      root: signer.peerId,
      certificate: certificate() ?? null,
      version: cacheRegistry.state.version,
    }
  }

  async sync(
    { node, version, endpoint, mayWait }: CatalogSyncRequest,
    principal: Principal,
  ): Promise<CatalogSyncResponse> {
    const { cacheRegistry, certificate, rulesVersion, signal } = this.#deps
    const record = this.#recordOf(node, principal)
    const mayServe = endpoint === undefined || hasPermission(principal.roles, 'answer')
    if (
      record !== undefined &&
      mayServe &&
      (endpoint !== undefined || record.roles.includes('store'))
    ) {
      const known = this.#askers.get(node)
      this.#askers.set(node, {
        sinceWallMs: this.#deps.clock.wallMs(),
        ...known,
        principal,
        endpoint,
        version,
      })
      if (this.#isNews(record, endpoint, known)) await this.place()
      this.#confirmed.ring()
    }
    const isWaiting = (): boolean => this.#waiting.has(node) || node === this.#deps.signer.peerId
    if (mayWait && isWaiting())
      await this.#changed.until(() => cacheRegistry.state.version !== version, HOLD_MS, signal)
    signal.throwIfAborted()
    // The poll of a node that is ahead was not held, so without a delay it would be repeated in a busy loop.
    const isUnknown = record === undefined || cacheRegistry.isBehind(version)
    const againMs = isUnknown ? UNKNOWN_MS : isWaiting() ? 0 : this.#idleMs()
    if (version >= cacheRegistry.state.version) return { againMs }
    return { catalog: this.#sign(cacheRegistry.state, certificate(), rulesVersion()), againMs }
  }

  #idleMs(): number {
    return this.#eagerCalls.take('', this.#deps.clock.nowMs()) === 0 ? EAGER_MS : IDLE_MS
  }

  /** Returns whether a node's poll should reselect the keepers now. Once many nodes poll, new ones wait for the timer. */
  #isNews(
    record: PeerRecord,
    endpoint: EndpointUrls | undefined,
    known: Asker | undefined,
  ): boolean {
    const listed = this.#deps.cacheRegistry.state.nodes.find(
      (one) => one.record.peerId === record.peerId,
    )
    if (listed !== undefined)
      return known === undefined || !isDeepStrictEqual(listed.record, record)
    if (endpoint !== undefined) return true
    return known === undefined && this.#askers.size <= EAGER_ASKERS_MAX
  }

  report(node: string, replica: ReplicaState, principal: Principal): void {
    const asker = this.#recordOf(node, principal) && this.#askers.get(node)
    if (asker !== undefined) asker.replica = replica
  }

  /** Removes a user whose entries were cleared from the stored usage reports, which nodes update only later. */
  forgetWriter(cache: string, name: string): void {
    for (const { replica } of this.#askers.values())
      for (const holding of replica?.holdings.filter((one) => one.cache === cache) ?? []) {
        for (const { writer, entries, bytes } of holding.writers) {
          if (!matchesWriter(name, writer)) continue
          holding.entries -= entries
          holding.bytes -= bytes
        }
        holding.writers = holding.writers.filter(({ writer }) => !matchesWriter(name, writer))
      }
  }

  /** Returns the node's record, or undefined if it is offline. Throws MESH0603 if the caller is another member. */
  #recordOf(peerId: string, { user }: Principal): PeerRecord | undefined {
    const record = this.#deps.recordOf(peerId)
    if (record !== undefined) checkSenderIsNode(record, user)
    return record
  }

  #signed({ caches, tokens, nodes }: CacheState): string {
    const catalog = {
      ...this.head,
      caches: caches.map(({ by: _by, atWallMs: _at, ...cache }) => cache),
      // List a token that is suspended after a restore as expired, since omitting it would count as revoking it.
      tokens: tokens
        .map((token) => (this.#deps.isSuspended(token) ? { ...token, notAfterWallMs: 0 } : token))
        .flatMap(({ isRevoked, name, digest, cache, mayWrite, notAfterWallMs }) =>
          isRevoked ? [] : [{ digest, user: `token:${name}`, cache, mayWrite, notAfterWallMs }],
        ),
      nodes: this.#withRoot(nodes),
      rulesVersion: this.#deps.rulesVersion(),
    }
    return Buffer.from(signObject(SIGNED_CATALOG_FORMAT, catalog, this.#deps.signer)).toString(
      'base64',
    )
  }

  /** Adds the root to the cache nodes if missing, since the others replicate the built-in caches from it. */
  #withRoot(nodes: readonly StoredCacheNode[]): CatalogNode[] {
    const listed = nodes.map(({ record, hasIndex, isKeeper }) => ({ record, hasIndex, isKeeper }))
    const root = this.#deps.self()
    if (listed.some(({ record }) => record.peerId === root.peerId)) return listed
    return [
      ...listed.slice(0, CACHE_NODES_MAX - 1),
      { record: root, hasIndex: false, isKeeper: false },
    ]
  }

  /** Recomputes which nodes serve caches. Never rejects. */
  place(): Promise<void> {
    const { log } = this.#deps
    return this.placeOrThrow().catch((error: unknown) =>
      log.warn({ err: error }, 'the nodes for caches were not stored'),
    )
  }

  placeOrThrow(): Promise<void> {
    return this.#placing.run(() => this.#place())
  }

  async #place(): Promise<void> {
    const { clock, cacheRegistry, isRevoked } = this.#deps
    const candidates = this.#candidates()
    const members = cacheRegistry.state.nodes.filter(({ record }) => !isRevoked(record.peerId))
    const now = { nowWallMs: clock.wallMs(), uptimeMs: clock.nowMs() - this.#startedAtMs }
    const nodes = chooseCacheNodes(members, candidates, now)
    const next = rankedKeepers(nodes, candidates).slice(0, WAITING_KEEPERS)
    this.#waiting = new Set([...nodes, ...next].map(({ record }) => record.peerId))
    if (!isDeepStrictEqual(nodes, cacheRegistry.state.nodes))
      await cacheRegistry.restrict(() => ({ nodes }))
  }

  #candidates(): Map<string, CacheNodeCandidate> {
    const { signer, recordOf, holderTags } = this.#deps
    const tags = holderTags()
    const rootLoopback = recordOf(signer.peerId)?.loopback
    const candidates = new Map<string, CacheNodeCandidate>()
    for (const [peerId, { principal, endpoint, replica, sinceWallMs }] of this.#askers) {
      const record = recordOf(peerId)
      if (record === undefined) {
        this.#askers.delete(peerId)
        continue
      }
      const isRoot = peerId === signer.peerId
      const hasTag = isRoot || tags.length === 0 || tags.some((tag) => principal.tags.includes(tag))
      candidates.set(peerId, {
        record,
        endpoint,
        isRoot,
        sinceWallMs,
        mayHold:
          hasTag && record.roles.includes('store') && hasPermission(principal.roles, 'holdCaches'),
        isReachable: record.addresses.some(
          (address) => record.loopback === rootLoopback || !isLoopback(address.split('/')[2] ?? ''),
        ),
        ...(this.#deps.isLeaving(peerId) && {
          leaves: ephemeralMsOf(principal.tags) === undefined ? 'for now' : 'for good',
        }),
        hasBucket: this.#deps.hasBucket(peerId),
        copiedFrom: replica?.copiedFrom ?? [],
      })
    }
    return candidates
  }

  get awaitsSecondCopy(): boolean {
    return awaitsSecondCopy(this.#deps.cacheRegistry.state.nodes, this.#candidates())
  }

  isOnline({ record }: StoredCacheNode): boolean {
    return this.#askers.has(record.peerId) && this.#deps.recordOf(record.peerId) !== undefined
  }

  /** Returns the last report of a node that has a cache index; undefined while it is offline. */
  replicaOf(node: StoredCacheNode): ReplicaState | undefined {
    return node.hasIndex && this.isOnline(node)
      ? this.#askers.get(node.record.peerId)?.replica
      : undefined
  }

  /** Waits for the nodes to apply the current catalog, and returns the names of those that did not. */
  async confirmed(): Promise<string[]> {
    const { cacheRegistry, signal } = this.#deps
    const { version } = cacheRegistry.state
    const late = (): StoredCacheNode[] =>
      cacheRegistry.state.nodes.filter(
        ({ record }) => (this.#askers.get(record.peerId)?.version ?? 0) < version,
      )
    await this.#confirmed.until(
      () => !late().some((node) => this.isOnline(node)),
      CONFIRM_MS,
      signal,
    )
    return late().map(({ record }) => record.name)
  }
}
