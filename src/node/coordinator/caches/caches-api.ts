/** The root's API for named caches: see wire/caches/caches.ts for users, and wire/caches/cache-catalog.ts for nodes. */
import { join } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import type { BackgroundTasks } from '../../../base/background-tasks.ts'
import { deadline } from '../../../base/clock.ts'
import { MeshError } from '../../../base/errors.ts'
import { lazyResource, type LazyResource } from '../../../base/lazy-resource.ts'
import { raceWithAbort } from '../../../base/or-aborted.ts'
import { randomId, type Random } from '../../../base/random.ts'
import { formatTruncatedList } from '../../../base/units.ts'
import { matchesWriter } from '../../../store/caches/entry-rules.ts'
import type {
  CacheReport,
  OidcGrantRequest,
  CatalogSyncRequest,
} from '../../../wire/caches/cache-catalog.ts'
import {
  SIGNED_CATALOG_FORMAT,
  CLEARED_WRITERS_MAX,
  SIGNED_GRANT_FORMAT,
  type CatalogSyncResponse,
} from '../../../wire/caches/cache-catalog.ts'
import type { CacheSettingsRequest, ClearCacheRequest } from '../../../wire/caches/caches.ts'
import {
  EVICTION_AGE_MS_DEFAULT,
  TOKEN_SCOPES,
  CacheName,
  CACHES_MAX,
  QUOTA_BYTES_DEFAULT,
  TrafficTimeRange,
  TIME_RANGE_DEFAULT,
  type CacheChangeResponse,
  type CacheDetail,
  type CacheView,
} from '../../../wire/caches/caches.ts'
import type { ReplicationStatus } from '../../../wire/blobs/copies.ts'
import { parseWith } from '../../../wire/codec/cbor.ts'
import { hasPermission } from '../../../wire/trust/roles.ts'
import { verifySignedObject, signObject } from '../../../wire/core/signed-object.ts'
import type { TrustConfig } from '../../config/trust-settings.ts'
import type { Documents } from '../../state/documents.ts'
import type { CallerAuthenticator } from '../../trust/caller-authenticator.ts'
import type { NodeTrustState } from '../../trust/trust.ts'
import { callerNameOf, type UserCall } from '../calls/user-call.ts'
import {
  CacheRegistry,
  cacheNamed,
  type CacheState,
  type StoredCache,
  type StoredCacheToken,
} from './cache-registry.ts'
import { CacheTokens } from './cache-tokens.ts'
import { CacheViews } from './cache-views.ts'
import { CacheCatalogPublisher, type CacheCatalogPublisherDeps } from './cache-catalog-publisher.ts'
import { LoginsApi } from '../login/logins-api.ts'
import type { OidcGrants } from '../login/oidc-grants.ts'
import { TrafficHistory } from './traffic-history.ts'

const PLACE_MS = 500

export interface CachesApiDeps extends Pick<
  CacheCatalogPublisherDeps,
  'clock' | 'log' | 'signer' | 'self' | 'recordOf' | 'isLeaving' | 'hasBucket' | 'signal'
> {
  readonly tasks: BackgroundTasks
  readonly random: Random
  readonly documents: Documents
  readonly trust: NodeTrustState
  readonly authenticator: CallerAuthenticator
}

type Settings = Pick<TrustConfig, 'oidc' | 'login' | 'cacheTags'>

/** Loads the cache registry and traffic history. Throws MESH0104 and MESH0109. */
export async function openCachesApi(
  deps: CachesApiDeps,
  options: { readonly data: string; readonly settings: Settings },
): Promise<CachesApi> {
  const cacheRegistry = new CacheRegistry(
    deps,
    deps.documents('caches'),
    deps.trust.restoration?.lost,
  )
  const history = new TrafficHistory(deps, join(options.data, 'cache-history.json'))
  if (cacheRegistry.state.caches.length > 0) await history.load()
  const api = new CachesApi(deps, { ...options, cacheRegistry, history })
  await api.followRevocations()
  return api
}

class CachesApi implements AsyncDisposable {
  readonly tokens: CacheTokens
  readonly logins: LoginsApi
  readonly #deps: CachesApiDeps
  readonly #cacheRegistry: CacheRegistry
  readonly #history: TrafficHistory
  readonly #catalogPublisher: CacheCatalogPublisher
  readonly #views: CacheViews
  readonly #grants: LazyResource<OidcGrants>
  readonly #following: Disposable
  #settings: Settings
  #rulesVersion: number

  constructor(
    deps: CachesApiDeps,
    {
      cacheRegistry,
      history,
      settings,
    }: { cacheRegistry: CacheRegistry; history: TrafficHistory; settings: Settings },
  ) {
    const { trust } = deps
    this.#deps = deps
    this.#cacheRegistry = cacheRegistry
    this.#history = history
    this.#settings = settings
    this.#rulesVersion = cacheRegistry.state.version
    const isSuspended = (token: Pick<StoredCacheToken, 'atWallMs'>): boolean =>
      trust.restoration?.suspends(token) === true
    const catalogPublisher = (this.#catalogPublisher = new CacheCatalogPublisher({
      ...deps,
      cacheRegistry,
      isSuspended,
      certificate: () => trust.certificateBytes,
      isRevoked: (peerId) => trust.trustState?.revocationOf(peerId) !== undefined,
      holderTags: () => this.#settings.cacheTags,
      rulesVersion: () => this.#rulesVersion,
    }))
    this.#views = new CacheViews({ cacheRegistry, catalogPublisher, history })
    this.tokens = new CacheTokens({ ...deps, cacheRegistry, catalogPublisher, isSuspended })
    this.logins = new LoginsApi({ ...deps, tokens: this.tokens }, settings)
    this.#grants = lazyResource(
      async () =>
        new (await import('../login/oidc-grants.ts')).OidcGrants(
          { ...deps, rules: () => this.#settings.oidc },
          deps.documents('oidc-tokens'),
        ),
    )
    this.#following = trust.onFacts(() => void this.followRevocations())
  }

  /** Revokes the tokens of revoked members. Never rejects: revocations take effect even if they cannot be stored. */
  async followRevocations(): Promise<void> {
    const { trust, log } = this.#deps
    await this.tokens
      .revokeOf(trust.trustState?.revocations ?? [])
      .catch((error: unknown) => log.warn({ err: error }, 'revoked cache tokens were not stored'))
  }

  async reload(settings: Settings): Promise<void> {
    const areRulesNew = !isDeepStrictEqual(settings.oidc, this.#settings.oidc)
    this.#settings = settings
    await this.logins.reload(settings)
    if (areRulesNew)
      await this.#cacheRegistry.restrict((_, version) => {
        this.#rulesVersion = version
        return {}
      })
    await this.#catalogPublisher.place()
    await this.#catalogPublisher.confirmed()
  }

  get endpointUrl(): string | undefined {
    return this.#cacheRegistry.state.nodes.find(({ endpoint }) => endpoint?.url !== undefined)
      ?.endpoint?.url
  }

  /** Returns the last reported replication state of each connected keeper except `peerId`. */
  copiesExcept(peerId: string): ReplicationStatus[] {
    return this.#cacheRegistry.state.nodes.flatMap((node) =>
      node.record.peerId === peerId ? [] : (this.#catalogPublisher.replicaOf(node)?.copies ?? []),
    )
  }

  /** The number of entries of named caches while they wait for a new keeper; otherwise 0. */
  get singleCopyCount(): number {
    const count = this.#cacheRegistry.state.caches.reduce(
      (sum, cache) => sum + (this.#views.holdingOf(cache)?.entries ?? 0),
      0,
    )
    return count > 0 && this.#catalogPublisher.awaitsSecondCopy ? count : 0
  }

  beat(): void {
    const { tasks } = this.#deps
    tasks.run('cache-placement', () => this.#catalogPublisher.placeOrThrow())
    tasks.run('cache-list-save', () => this.#cacheRegistry.storeAgain())
    if (this.#history.isDue) tasks.run('cache-history-save', () => this.#history.store())
  }

  /** Chooses the keepers now, and returns all nodes that serve caches. */
  async place(): Promise<CacheState['nodes']> {
    // The write may hang if etcd was stopped before this node.
    using limit = deadline(this.#deps.clock, PLACE_MS, () => new Error('the write is slow'))
    await raceWithAbort(this.#catalogPublisher.place(), limit.signal).catch(() => undefined)
    return this.#cacheRegistry.state.nodes
  }

  list(): CacheView[] {
    const views = this.#cacheRegistry.state.caches.map((cache) => this.#views.view(cache))
    return views.toSorted((a, b) => (a.name < b.name ? -1 : 1))
  }

  show(name: string, query: URLSearchParams): CacheDetail {
    const span = parseWith(TrafficTimeRange, query.get('span') ?? TIME_RANGE_DEFAULT, 'span')
    return this.#views.detail(cacheNamed(this.#cacheRegistry.state, name), span)
  }

  async create(
    asked: string,
    order: CacheSettingsRequest,
    call: UserCall,
  ): Promise<CacheChangeResponse> {
    const name = parseWith(CacheName, asked, 'name of a cache')
    if (TOKEN_SCOPES.has(name))
      throw new MeshError('MESH0604', `the name ${name} stands for ${TOKEN_SCOPES.get(name)}`, {
        hints: ['choose another name'],
      })
    const { quotaBytes = QUOTA_BYTES_DEFAULT, ageMs = EVICTION_AGE_MS_DEFAULT } = order
    const made = { by: callerNameOf(call), atWallMs: this.#deps.clock.wallMs() }
    const cache = { id: this.#newId(), name, quotaBytes, ageMs, cleared: [], ...made }
    await this.#cacheRegistry.grant(({ caches }) => {
      if (caches.some((other) => other.name === name))
        throw new MeshError('MESH0604', `the cache ${name} exists already`, {
          hints: [`change it: mesh cache set ${name} --quota SIZE`],
        })
      if (caches.length >= CACHES_MAX)
        throw new MeshError('MESH0211', `the mesh has ${CACHES_MAX} caches, and that is the limit`)
      return { caches: [...caches, cache] }
    })
    this.#history.noteSize(name, 0)
    await this.#catalogPublisher.place()
    return this.#changed(cache)
  }

  async set(
    name: string,
    { quotaBytes, ageMs }: CacheSettingsRequest,
  ): Promise<CacheChangeResponse> {
    const state = await this.#cacheRegistry.grant((before) =>
      withCache(before, name, (cache) => ({
        quotaBytes: quotaBytes ?? cache.quotaBytes,
        ageMs: ageMs ?? cache.ageMs,
      })),
    )
    return this.#changed(cacheNamed(state, name))
  }

  async clear(name: string, { by }: ClearCacheRequest): Promise<CacheChangeResponse> {
    const cache = cacheNamed(this.#cacheRegistry.state, name)
    if (by !== undefined) return this.#clearWriter(cache, this.#writerNamed(cache, by))
    const { entries, bytes } = this.#views.view(cache)
    const state = await this.#cacheRegistry.restrict((before, idVersion) =>
      withCache(before, name, () => ({ id: this.#newId(), idVersion, cleared: [] })),
    )
    return { ...(await this.#changed(cacheNamed(state, name))), removed: { entries, bytes } }
  }

  async #clearWriter(cache: StoredCache, writer: string): Promise<CacheChangeResponse> {
    const shares = (this.#views.holdingOf(cache)?.writers ?? []).filter((one) =>
      matchesWriter(writer, one.writer),
    )
    const sumOf = (field: 'entries' | 'bytes'): number =>
      shares.reduce((sum, share) => sum + share[field], 0)
    const state = await this.#cacheRegistry.restrict((before, version) =>
      withCache(before, cache.name, ({ cleared, ageMs }) => {
        // If the list of cleared writers is full, drop those whose entries have expired anyway. Versions are timestamps.
        const isFull = cleared.length >= CLEARED_WRITERS_MAX
        const kept = cleared.filter(
          (mark) =>
            !matchesWriter(writer, mark.writer) && (!isFull || version - mark.version < ageMs),
        )
        if (kept.length < CLEARED_WRITERS_MAX) return { cleared: [...kept, { writer, version }] }
        throw new MeshError(
          'MESH0211',
          `the entries of ${CLEARED_WRITERS_MAX} writers were cleared lately, and that is the limit`,
          {
            hints: [`clear all of the cache: mesh cache clear ${cache.name}`],
          },
        )
      }),
    )
    this.#catalogPublisher.forgetWriter(cache.id, writer)
    const removed = { entries: sumOf('entries'), bytes: sumOf('bytes'), writer }
    return { ...(await this.#changed(cacheNamed(state, cache.name))), removed }
  }

  /**
   * Resolves the name of a user or token that wrote to the cache. Throws MESH0601 if it is unknown and MESH0602 if it
   * is ambiguous. Node reports lag, so the writer need not have known entries.
   */
  #writerNamed(cache: StoredCache, by: string): string {
    const writers = (this.#views.holdingOf(cache)?.writers ?? []).map(({ writer }) => writer)
    const tokens = this.#cacheRegistry.state.tokens.filter(
      (one) => one.cache === cache.name && one.mayWrite,
    )
    const members = this.#deps.trust.registrar?.members ?? []
    const entitled = [
      ...tokens.map(({ name }) => `token:${name}`),
      ...this.#settings.oidc.flatMap(({ name, write }) =>
        write.includes(cache.name) ? `oidc:${name}` : [],
      ),
      ...members.flatMap(({ name, roles }) => (hasPermission(roles, 'writeCaches') ? name : [])),
    ]
    const plain = by.replace(/^member:/, '')
    const meant = new Set([
      ...[plain, `token:${by}`, `oidc:${by}`].filter(
        (name) => entitled.includes(name) || writers.some((writer) => matchesWriter(name, writer)),
      ),
      ...tokens.flatMap(({ id, name }) => (id === by ? `token:${name}` : [])),
    ])
    if (meant.size > 1) {
      const exact = [...meant].map((name) => (name === plain ? `member:${name}` : name))
      throw new MeshError('MESH0602', `${JSON.stringify(by)} can mean ${exact.join(' or ')}`, {
        hints: exact.map((name) => `mesh cache clear ${cache.name} --by ${name}`),
      })
    }
    for (const name of meant) return name
    const names = [
      ...members.map(({ name }) => name),
      ...this.#settings.oidc.map(({ name }) => `oidc:${name}`),
    ]
    if (names.some((name) => matchesWriter(name, plain))) return plain
    throw new MeshError(
      'MESH0601',
      `${JSON.stringify(by)} is no writer of the cache ${cache.name}`,
      {
        hints: [
          writers.length === 0
            ? 'the cache is empty'
            : `its writers are ${formatTruncatedList(writers)}`,
        ],
      },
    )
  }

  async remove(name: string): Promise<CacheChangeResponse> {
    const cache = this.#views.view(cacheNamed(this.#cacheRegistry.state, name))
    await this.#cacheRegistry.restrict(({ caches, tokens }) => ({
      caches: caches.filter((one) => one.name !== name),
      tokens: tokens.filter((one) => one.cache !== name),
    }))
    this.#history.remove(name)
    const removed = { entries: cache.entries, bytes: cache.bytes }
    return { cache, removed, unconfirmed: await this.#catalogPublisher.confirmed(), problems: [] }
  }

  async #changed(cache: StoredCache): Promise<CacheChangeResponse> {
    const unconfirmed = await this.#catalogPublisher.confirmed()
    return { cache: this.#views.view(cache), unconfirmed, problems: this.#views.problems() }
  }

  #newId(): string {
    return randomId(this.#deps.random, '').slice(1)
  }

  async sync(order: CatalogSyncRequest, call: UserCall): Promise<CatalogSyncResponse> {
    const wantsOwn = (): boolean =>
      this.#cacheRegistry.lacks(order.version) || this.#cacheRegistry.isBehind(order.version)
    if (order.own !== undefined && wantsOwn()) await this.#reconcile(order.own)
    const synced = await this.#catalogPublisher.sync(order, call.principal)
    return wantsOwn() ? { ...synced, wantsOwn: true } : synced
  }

  /** Takes account of a node's catalog that is newer than what the root had stored, if the root has signed it. */
  async #reconcile(signed: string): Promise<void> {
    const { log, signer } = this.#deps
    const later = verifySignedObject(SIGNED_CATALOG_FORMAT, Buffer.from(signed, 'base64'))
    if (later.root !== signer.peerId) return
    try {
      await this.#cacheRegistry.recover(later, () => this.#newId())
      await this.#cacheRegistry.supersede(later.version)
    } catch (error) {
      log.warn({ err: error }, "the state of caches was not stored after a node's newer catalog")
    }
  }

  report({ node, counts, replica }: CacheReport, call: UserCall): Record<string, never> {
    const { caches } = this.#cacheRegistry.state
    if (replica !== undefined) this.#catalogPublisher.report(node, replica, call.principal)
    for (const counted of counts)
      if (caches.some(({ name }) => name === counted.cache)) this.#history.count(counted)
    for (const cache of caches) {
      const holding = this.#views.holdingOf(cache)
      if (holding !== undefined) this.#history.noteSize(cache.name, holding.bytes)
    }
    return {}
  }

  async grant(body: OidcGrantRequest): Promise<{ grant: string }> {
    const { token } = body
    // Take the catalog version first, so that the grant counts as outdated if the OIDC rules change meanwhile.
    const { head } = this.#catalogPublisher
    const grant = { ...head, ...(await (await this.#grants.get()).grant(token)) }
    return {
      grant: Buffer.from(signObject(SIGNED_GRANT_FORMAT, grant, this.#deps.signer)).toString(
        'base64',
      ),
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#following[Symbol.dispose]()
    await this.logins[Symbol.asyncDispose]()
    await this.#history
      .store()
      .catch((error: unknown) =>
        this.#deps.log.warn({ err: error }, 'the history of caches was not stored'),
      )
  }
}

export type { CachesApi }

function withCache(
  state: CacheState,
  name: string,
  change: (cache: StoredCache) => Partial<StoredCache>,
): Pick<CacheState, 'caches'> {
  const cache = cacheNamed(state, name)
  return { caches: state.caches.with(state.caches.indexOf(cache), { ...cache, ...change(cache) }) }
}
