/** The root's API for the tokens of named caches: see wire/caches/caches.ts. */
import type { Clock } from '../../../base/clock.ts'
import { MeshError } from '../../../base/errors.ts'
import { randomId, type Random } from '../../../base/random.ts'
import { memberOfUser } from '../../../scheduler/state/admission-limits.ts'
import { CACHE_TOKENS_MAX } from '../../../wire/caches/cache-catalog.ts'
import type { CreateCacheTokenRequest } from '../../../wire/caches/caches.ts'
import {
  BUILDS_TOKEN_SCOPE,
  NIX_CACHE_NAME,
  TOKEN_SCOPES,
  type CacheTokenResponse,
  type CacheTokenView,
} from '../../../wire/caches/caches.ts'
import { hasPermission } from '../../../wire/trust/roles.ts'
import type { Revocation } from '../../../wire/trust/trust-fact.ts'
import { permissionDeniedError, belongsToPrincipal } from '../../trust/denied.ts'
import type { Principal } from '../../trust/caller-authenticator.ts'
import { callerNameOf, type UserCall } from '../calls/user-call.ts'
import {
  cacheNamed,
  type CacheRegistry,
  type CacheState,
  type StoredCacheToken,
} from './cache-registry.ts'
import type { CacheCatalogPublisher } from './cache-catalog-publisher.ts'

/** Maximum number of usable tokens for a member who is not an operator. */
const MEMBER_TOKENS_MAX = 50

interface TokensDeps {
  readonly clock: Clock
  readonly random: Random
  readonly cacheRegistry: CacheRegistry
  readonly catalogPublisher: Pick<CacheCatalogPublisher, 'confirmed'>
  readonly isSuspended: (token: Pick<StoredCacheToken, 'atWallMs'>) => boolean
}

const mayManage = (principal: Principal, { by }: StoredCacheToken): boolean =>
  hasPermission(principal.roles, 'writeCaches') || belongsToPrincipal(by, principal)

/** An older root allowed a real cache of this name, whose tokens must not open the dashboard. */
const isForBuilds = ({ caches }: CacheState, { cache }: Pick<StoredCacheToken, 'cache'>): boolean =>
  cache === BUILDS_TOKEN_SCOPE && !caches.some(({ name }) => name === cache)

export class CacheTokens {
  readonly #deps: TokensDeps

  constructor(deps: TokensDeps) {
    this.#deps = deps
  }

  get all(): readonly StoredCacheToken[] {
    return this.#deps.cacheRegistry.state.tokens
  }

  list(principal: Principal): CacheTokenView[] {
    const own = this.#deps.cacheRegistry.state.tokens.filter((token) => mayManage(principal, token))
    return own.map((token) => this.#viewOf(token)).toReversed()
  }

  /** Returns the usable tokens that let a visitor read builds. */
  forBuilds(): StoredCacheToken[] {
    const { cacheRegistry, isSuspended } = this.#deps
    return cacheRegistry.state.tokens.filter(
      (token) =>
        isForBuilds(cacheRegistry.state, token) &&
        this.#viewOf(token).state === 'usable' &&
        !isSuspended(token),
    )
  }

  async create(body: CreateCacheTokenRequest, call: UserCall): Promise<CacheTokenResponse> {
    const { clock, random, cacheRegistry, catalogPublisher } = this.#deps
    const { name, ttlMs, ...order } = body
    const isOperator = hasPermission(call.principal.roles, 'writeCaches')
    if (order.mayWrite && !isOperator) throw permissionDeniedError(call.principal, 'writeCaches')
    const id = randomId(random, 'c', 8)
    const atWallMs = clock.wallMs()
    const times = { atWallMs, notAfterWallMs: atWallMs + ttlMs }
    const token = {
      ...order,
      ...times,
      id,
      name: name ?? id,
      by: callerNameOf(call),
      isRevoked: false,
    }
    await cacheRegistry.grant((state) => {
      if (isForBuilds(state, token) && !hasPermission(call.principal.roles, 'readOthers'))
        throw permissionDeniedError(call.principal, 'readOthers')
      if (!TOKEN_SCOPES.has(token.cache)) cacheNamed(state, token.cache)
      else if (token.mayWrite && !state.caches.some((cache) => cache.name === token.cache))
        throw new MeshError('MESH0604', `a token for ${token.cache} can only read`, {
          hints: [
            token.cache === NIX_CACHE_NAME
              ? 'Nix uploads with the token of a member: mesh token pass'
              : 'omit --write',
          ],
        })
      // Reject duplicates: any member can read the token digests in the catalog, and could hijack another's token.
      if (state.tokens.some(({ digest }) => digest === token.digest))
        throw new MeshError('MESH0604', 'a cache token with this digest exists already')
      const usable = state.tokens.filter((one) => this.#viewOf(one).state === 'usable')
      const own = usable.filter(({ by }) => memberOfUser(by) === memberOfUser(token.by))
      if (usable.length >= CACHE_TOKENS_MAX || (!isOperator && own.length >= MEMBER_TOKENS_MAX))
        throw new MeshError(
          'MESH0211',
          `the mesh has ${usable.length} usable cache tokens of at most ${CACHE_TOKENS_MAX}, and ${token.by} has ${own.length}; a client may have ${MEMBER_TOKENS_MAX}`,
          {
            hints: ['revoke some: mesh token ls, then mesh token revoke ID'],
          },
        )
      const isFull = state.tokens.length >= CACHE_TOKENS_MAX
      const dropped = isFull && state.tokens.find((one) => this.#viewOf(one).state !== 'usable')
      return { tokens: [...state.tokens.filter((one) => one !== dropped), token] }
    })
    return { token: this.#viewOf(token), unconfirmed: await catalogPublisher.confirmed() }
  }

  async revoke(id: string, { principal }: UserCall): Promise<CacheTokenResponse> {
    const { cacheRegistry, catalogPublisher } = this.#deps
    const token = cacheRegistry.state.tokens.find((one) => one.id === id)
    if (token === undefined)
      throw new MeshError('MESH0601', `there is no cache token ${JSON.stringify(id)}`, {
        hints: ['list them: mesh token ls'],
      })
    if (!mayManage(principal, token))
      throw permissionDeniedError(principal, 'writeCaches', token.by)
    await this.#revokeAll((one) => one.id === id)
    return {
      token: this.#viewOf({ ...token, isRevoked: true }),
      unconfirmed: await catalogPublisher.confirmed(),
    }
  }

  /** Republishes the cache catalog, so that nodes accept the cache tokens that were suspended after a restore. */
  async resume(): Promise<void> {
    await this.#deps.cacheRegistry.grant(() => ({}))
    await this.#deps.catalogPublisher.confirmed()
  }

  /** Revokes the cache tokens of revoked members. Newer tokens stay: they belong to a later member of the same name. */
  revokeOf(revocations: readonly Revocation[]): Promise<void> {
    return this.#revokeAll(({ by, atWallMs }) =>
      revocations.some(
        (revoked) => belongsToPrincipal(by, { user: revoked.name }) && atWallMs <= revoked.atWallMs,
      ),
    )
  }

  async #revokeAll(isMeant: (token: StoredCacheToken) => boolean): Promise<void> {
    const { cacheRegistry } = this.#deps
    if (!cacheRegistry.state.tokens.some((token) => !token.isRevoked && isMeant(token)))
      return cacheRegistry.storeAgain()
    await cacheRegistry.restrict(({ tokens }) => ({
      tokens: tokens.map((token) => (isMeant(token) ? { ...token, isRevoked: true } : token)),
    }))
  }

  #viewOf({ id, name, cache, mayWrite, by, ...token }: StoredCacheToken): CacheTokenView {
    const isExpired = this.#deps.clock.wallMs() > token.notAfterWallMs
    return {
      id,
      name,
      cache,
      mayWrite,
      by,
      createdAt: new Date(token.atWallMs).toISOString(),
      expiresAt: new Date(token.notAfterWallMs).toISOString(),
      state: token.isRevoked ? 'revoked' : isExpired ? 'expired' : 'usable',
      ...(!token.isRevoked && !isExpired && this.#deps.isSuspended(token) && { isSuspended: true }),
    }
  }
}
