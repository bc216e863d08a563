/** Serves the named caches to this node's clients and to other nodes. Opened lazily on first use. */
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { lazyResource } from '../../base/lazy-resource.ts'
import {
  assertWriteAllowed,
  type CacheRights,
  type NamedCacheHandle,
} from '../../gateway/cache/open-cache.ts'
import { isBuiltIn } from '../../store/caches/built-in.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import { cacheQueryForJobs } from '../../store/results/action-cache.ts'
import type { CatalogCache } from '../../wire/caches/cache-catalog.ts'
import {
  ChangesResponse,
  EntriesResponse,
  FindValuesResponse,
  INLINE_BATCH_BYTES_MAX,
  type CacheEntry,
  type EntryQuery,
  HasBlobsResponse,
  PutValuesResponse,
  type CacheCall,
  type Credential,
  type KeyedValue,
} from '../../wire/caches/cache-messages.ts'
import { VALUE_BYTES_MAX } from '../../wire/caches/caches.ts'
import { encodeObject } from '../../wire/codec/cbor.ts'
import type { FrameChannel } from '../../wire/codec/frame-channel.ts'
import { sha256 } from '../../wire/core/digest.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import { hasPermission } from '../../wire/trust/roles.ts'
import type { CallerAuthenticator } from '../trust/caller-authenticator.ts'
import type { PeerPermissions } from '../trust/peer-permissions.ts'
import { CacheAccess, type CacheIdentity, type ForwardingNode } from './cache-access.ts'
import type { CacheIndex } from './cache-index.ts'
import { serveCalls } from './cache-link.ts'
import { CachePeers, type CachePeersDeps, type CachePeer } from './cache-peers.ts'
import { CacheReporter } from './cache-reporter.ts'
import type { CacheCatalogPoller } from './cache-catalog-poller.ts'
import { REPLICA_LOAD_WAIT_MS } from './keeper-lookups.ts'
import type { KeeperBlobFetcherDeps } from './keeper-blob-fetcher.ts'
import { openCacheReplica, type CacheReplica } from './open-replica.ts'
import { RemoteIndex } from './remote-index.ts'
import type { EndpointLinks } from './endpoint-links.ts'
import { EndpointResponse } from '../../wire/caches/endpoint-messages.ts'
import type { AskJson } from '../../wire/routes/route-call.ts'

/** Maximum number of replicas that a node outside the catalog connects to; keepers are preferred. */
const CONTACTS_MAX = 4

export interface CacheServiceDeps
  extends Omit<CachePeersDeps, 'onLink'>, Pick<KeeperBlobFetcherDeps, 'replicator' | 'bucket'> {
  readonly blobs: CachePeersDeps['blobs'] & KeeperBlobFetcherDeps['blobs']
  readonly clock: Clock
  readonly log: Logger
  readonly store: FsBlobStore
  readonly catalog: CacheCatalogPoller
  readonly cacheIndex: CacheIndex
  readonly authenticator: CallerAuthenticator
  readonly endpointLinks: EndpointLinks
  /** The roles of a connected node; undefined once it is revoked. */
  readonly standingOf: (peerId: string) => PeerPermissions | undefined
  readonly self: () => PeerRecord
  /** Sends an API request to the root as this node. */
  readonly ask: AskJson
}

export class CacheService implements AsyncDisposable {
  readonly access: CacheAccess
  readonly peers: CachePeers
  readonly reporter: CacheReporter
  readonly #deps: CacheServiceDeps
  readonly remote: RemoteIndex
  readonly #replica = lazyResource(() => this.#openReplica())

  constructor(deps: CacheServiceDeps) {
    this.#deps = deps
    this.access = new CacheAccess(deps)
    this.peers = new CachePeers({
      ...deps,
      onLink: (peer) => {
        deps.cacheIndex.keepers.changed.ring()
        deps.endpointLinks.onLink(peer)
        void this.#replica.ifOpen().then((open) => open?.onLink(peer))
      },
    })
    const replicaState = async () =>
      deps.catalog.self?.hasIndex === true ? (await this.#replica.get()).state() : undefined
    this.reporter = new CacheReporter({ ...deps, replicaState }, deps.self().peerId)
    this.remote = new RemoteIndex({ ...deps, peers: this.peers })
  }

  async #openReplica(): Promise<CacheReplica> {
    const { peers } = this
    const onChange = (): void => this.reporter.due()
    const open = openCacheReplica({ ...this.#deps, peers, onChange })
    for (const peer of peers.connected) open.onLink(peer)
    return open
  }

  /** Returns the replica, if the root has assigned this node a copy of the index. */
  async indexed(): Promise<CacheReplica | undefined> {
    return this.#deps.catalog.self?.hasIndex === true ? this.#replica.ifOpen() : undefined
  }

  /** Returns the connected replicas that may have built-in cache entries which this node lacks. */
  async ahead(): Promise<CachePeer[]> {
    const { cacheSet } = this.#deps.cacheIndex
    if (!cacheSet.isReplica())
      return (await this.peers.firstConnected(({ hasIndex }) => hasIndex)).slice(0, 1)
    const { replication } = await this.#replica.get()
    const others = this.peers.connected.filter(({ node }) => cacheSet.isReplica(node.record.peerId))
    const unread = others.filter(({ node }) => !replication.hasRead(node.record.peerId))
    return unread.slice(0, CONTACTS_MAX)
  }

  /** Waits briefly for replication. Returns true if another replica has all of this node's entries. */
  async confirmWrites(): Promise<boolean> {
    return (await (await this.#replica.ifOpen())?.replication.untilReplicated()) ?? false
  }

  /** Updates the peer connections and the local index replica to match the root's cache catalog. */
  async apply(): Promise<void> {
    const { catalog } = this.#deps
    const { self, current } = catalog
    if (current === undefined) return
    const others = [...current.nodes.values()].filter((node) => node !== self)
    const contacts = others
      .filter(({ hasIndex }) => hasIndex)
      .toSorted((a, b) => Number(b.isKeeper) - Number(a.isKeeper))
    this.peers.want(self === undefined ? contacts.slice(0, CONTACTS_MAX) : others)
    for (const name of this.reporter.totals.keys())
      if (!current.byName.has(name)) this.reporter.totals.delete(name)
    const { cacheSet, table } = this.#deps.cacheIndex
    if (cacheSet.isReplica() || table.head > 0) (await this.#replica.get()).onCatalog()
    this.reporter.rootAnswered()
  }

  /** Opens a cache for a client. Throws MESH0603 (no read access), MESH0601 (no such cache) or an `identify` error. */
  async open(name: string, credential: Credential): Promise<NamedCacheHandle> {
    const { catalog } = this.#deps
    const identity = await this.access.identify(credential)
    const cache = await this.#readable(name, identity)
    const { user } = identity
    const asker = { cache: name, credential }
    const hasIndex = catalog.self?.hasIndex === true
    return {
      ...rightsOf(cache, identity),
      find: async (keys, how) =>
        hasIndex
          ? (await this.#replica.get()).find(cache, keys.map(sha256), how)
          : this.remote.find(asker, keys.map(sha256), how),
      put: (named) => {
        const values = named.map(([key, value]) => ({ ...value, key: sha256(key) }))
        return hasIndex ? this.#put(name, values, credential) : this.remote.put(asker, values)
      },
      count: (tool, traffic) => this.reporter.count({ cache: name, tool, user }, traffic),
    }
  }

  /** Looks up keys for this node itself. A node without an index needs a role that reads caches. */
  async peek(name: string, keys: readonly string[]): ReturnType<NamedCacheHandle['find']> {
    const { catalog } = this.#deps
    const cache = catalog.current?.byName.get(name)
    const how = { isRead: false }
    return cache !== undefined && catalog.self?.hasIndex === true
      ? (await this.#replica.get()).find(cache, keys.map(sha256), how)
      : (await this.open(name, { kind: 'socket', isShared: false })).find(keys, how)
  }

  async #readable(name: string, identity: CacheIdentity): Promise<CatalogCache> {
    const { catalog } = this.#deps
    if (!identity.mayRead(name))
      throw new MeshError(
        'MESH0603',
        `${identity.user} may not read the cache ${JSON.stringify(name)}`,
        {
          hints: ['a cache token is valid for one cache: mesh token ls'],
        },
      )
    if (catalog.current?.byName.has(name) !== true && !(await catalog.refresh()))
      throw new MeshError('MESH0120', 'this node does not know the cache, and cannot ask the root')
    const cache = catalog.current?.byName.get(name)
    if (cache !== undefined) return cache
    throw new MeshError('MESH0601', `this mesh has no cache ${JSON.stringify(name)}`, {
      hints: ['list them: mesh cache ls'],
    })
  }

  /** Stores values. Checks permission again: the token may have been revoked and the cache cleared during the upload. */
  async #put(
    name: string,
    values: readonly KeyedValue[],
    credential: Credential,
    from?: ForwardingNode,
  ): Promise<void> {
    const { replica, replication } = await this.#replica.get()
    const identity = await this.access.identify(credential, from)
    const cache = await this.#readable(name, identity)
    assertWriteAllowed(rightsOf(cache, identity), 0)
    await replica.put(cache, values, {
      writer: identity.user,
      version: this.#deps.catalog.current?.version ?? 0,
    })
    await replication.untilReplicated()
  }

  serve(channel: FrameChannel): Promise<void> {
    this.peers.redial()
    return serveCalls(channel, (call, signal) => this.#answer(call, channel.remotePeer, signal))
  }

  async #answer(
    call: CacheCall,
    peerId: string,
    signal: AbortSignal,
  ): Promise<Uint8Array<ArrayBuffer>> {
    const { store, catalog, blobs, standingOf, self } = this.#deps
    const permissions = standingOf(peerId)
    if (permissions === undefined)
      throw new MeshError('MESH0603', `${peerId} is no member any more`)
    if (call.method === 'endpoint')
      return encodeObject(
        EndpointResponse,
        await this.#deps.endpointLinks.answer(call.call, permissions),
      )
    if (call.method === 'has') {
      const missing = new Set((await store.missing(call.blobs)).map(({ digest }) => digest))
      const digests = call.blobs.flatMap(({ digest }) => (missing.has(digest) ? [] : [digest]))
      return encodeObject(HasBlobsResponse, { digests })
    }
    const { cacheSet } = this.#deps.cacheIndex
    const isForNamed = call.method === 'find' || call.method === 'put'
    if (isForNamed ? catalog.self?.hasIndex !== true : !cacheSet.isReplica())
      throw new MeshError('MESH0604', `${self().name} has no index of the caches`)
    if (call.method === 'results') {
      const query = cacheQueryForJobs(call.jobs.map(sha256))
      return encodeObject(EntriesResponse, {
        entries: await this.#builtIn(cacheSet.root?.results.id ?? '', query),
      })
    }
    if (call.method === 'entries') {
      if (!hasPermission(permissions.roles, 'readResults'))
        throw new MeshError('MESH0603', `${peerId} may not read action cache entries`)
      return encodeObject(EntriesResponse, { entries: await this.#builtIn(call.cache, call) })
    }
    const open = await this.#replica.get()
    if (call.method === 'changes') {
      if (!cacheSet.isReplica(peerId))
        throw new MeshError('MESH0603', `the root has not given ${peerId} an index of the caches`)
      return encodeObject(ChangesResponse, await open.replication.changes(call, signal))
    }
    const from = { peerId, name: call.from.name, permissions }
    const identity = await this.access.identify(call.credential, from)
    const cache = await this.#readable(call.cache, identity)
    if (call.method === 'find') {
      const found = await open.find(cache, call.keys, { isRead: false })
      const values = found.flatMap((entry) => (entry ? [valueOf(entry)] : []))
      return encodeObject(FindValuesResponse, { values })
    }
    const refs = call.values.map(({ blob }) => blob)
    for (const { digest, size } of refs) {
      assertWriteAllowed(rightsOf(cache, identity), size)
      if (((await store.sizeOf(digest)) ?? size) !== size)
        throw new MeshError('MESH0210', `the value ${digest} does not have ${size} bytes`)
    }
    await blobs.fetcher.fetchAll(refs, { hints: blobs.sourcesOf([call.from]), signal })
    await this.#put(call.cache, call.values, call.credential, from)
    return encodeObject(PutValuesResponse, {})
  }

  /** Looks up entries in a built-in cache. Entries that do not fit in one response count as misses. */
  async #builtIn(id: string, query: EntryQuery): Promise<CacheEntry[]> {
    const { cacheSet, replica } = this.#deps.cacheIndex
    const cache = cacheSet.shared(id)
    if (cache === undefined || !isBuiltIn(cache)) return []
    await replica.untilLoaded(REPLICA_LOAD_WAIT_MS)
    let bytes = 0
    return replica
      .find(cache, query)
      .filter(({ inline }) => (bytes += inline?.byteLength ?? 0) <= INLINE_BATCH_BYTES_MAX)
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.confirmWrites()
    this.reporter[Symbol.dispose]()
    this.peers[Symbol.dispose]()
    await (await this.#replica.ifOpen())?.[Symbol.asyncDispose]()
  }
}

const valueOf = ({ key, blob, headers }: KeyedValue): KeyedValue => ({
  key,
  blob,
  ...(headers && { headers }),
})

const rightsOf = ({ name, quotaBytes }: CatalogCache, identity: CacheIdentity): CacheRights => ({
  name,
  user: identity.user,
  mayWrite: identity.mayWrite(name),
  valueBytesMax: Math.min(VALUE_BYTES_MAX, quotaBytes),
})
