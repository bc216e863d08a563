/** Authenticates and authorizes cache clients, by cache token, OIDC token or member roles. */
import { deadline, type Clock } from '../../base/clock.ts'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import {
  SIGNED_GRANT_FORMAT,
  OidcGrantResponse,
  type OidcAccessGrant,
} from '../../wire/caches/cache-catalog.ts'
import type { Credential } from '../../wire/caches/cache-messages.ts'
import { CACHE_TOKEN_PREFIX } from '../../wire/caches/caches.ts'
import { sha256, type Digest } from '../../wire/core/digest.ts'
import { CLOCK_SKEW_MS_MAX } from '../../wire/trust/handshake.ts'
import { hasPermission } from '../../wire/trust/roles.ts'
import type { Principal, CallerAuthenticator } from '../trust/caller-authenticator.ts'
import type { PeerPermissions } from '../trust/peer-permissions.ts'
import type { CacheCatalogPoller } from './cache-catalog-poller.ts'
import { callRoute, type AskJson } from '../../wire/routes/route-call.ts'

/** Maximum number of OIDC access grants, and of verified bearer tokens, kept in memory. */
const KNOWN_MAX = 10_000
/** How long a member's bearer token is cached before its signature and revocation are checked again. */
const PASS_MS = 1_000
/** How long a failure to exchange an OIDC token at the root is cached. */
const FAILURE_MS = 2_000
const GRANT_MS_MAX = 5_000

export interface CacheIdentity {
  readonly user: string
  mayRead(cache: string): boolean
  mayWrite(cache: string): boolean
  /** The member bearer token issued in exchange for an OIDC token, if a rule allows that token to submit builds. */
  readonly pass?: string | undefined
}

/** A node that forwards a request on behalf of its client. */
export interface ForwardingNode {
  readonly peerId: string
  readonly name: string
  readonly permissions: PeerPermissions
}

interface AccessDeps {
  readonly clock: Clock
  readonly catalog: Pick<CacheCatalogPoller, 'current' | 'confirmed' | 'refresh' | 'openSigned'>
  readonly authenticator: Pick<
    CallerAuthenticator,
    'identify' | 'local' | 'shared' | 'noteTokenUse'
  >
  readonly ask: AskJson
}

interface Exchange {
  readonly grant: Promise<OidcAccessGrant>
  failedAtMs?: number
}

export class CacheAccess {
  readonly #deps: AccessDeps
  readonly #passes = new BoundedMap<
    Digest,
    { readonly identity: CacheIdentity; readonly atMs: number }
  >(KNOWN_MAX)
  readonly #exchanges = new BoundedMap<Digest, Exchange>(KNOWN_MAX)

  constructor(deps: AccessDeps) {
    this.#deps = deps
  }

  /** Authenticates a credential. Throws MESH0607 if it is invalid, or MESH0120 if the root is needed but unreachable. */
  async identify(credential: Credential, from?: ForwardingNode): Promise<CacheIdentity> {
    await this.#deps.catalog.confirmed()
    switch (credential.kind) {
      case 'socket':
        return ofMember(this.#atSocket(credential.isShared, from))
      case 'pass':
        return this.#ofPass(credential.proof, from)
      case 'token':
        return credential.text.startsWith(CACHE_TOKEN_PREFIX)
          ? await this.#ofCacheToken(sha256(credential.text))
          : await this.#ofOidcToken(credential.text)
    }
  }

  /** Returns whether the credential can be checked without contacting the root. */
  knows(credential: Credential): boolean {
    if (credential.kind !== 'token') return true
    const digest = sha256(credential.text)
    const exchange = this.#exchanges.get(digest)
    if (exchange !== undefined) return exchange.failedAtMs === undefined
    return this.#deps.catalog.current?.tokens.has(digest) === true
  }

  #atSocket(
    isShared: boolean,
    from: ForwardingNode | undefined,
  ): Pick<Principal, 'user' | 'roles'> {
    const { authenticator } = this.#deps
    if (from === undefined) return isShared ? authenticator.shared : authenticator.local
    const { roles, certificate } = from.permissions
    return {
      user: `${certificate?.name ?? from.name}/${isShared ? 'shared' : 'local'}`,
      roles: isShared ? roles.filter((role) => role === 'client') : roles,
    }
  }

  #ofPass(proof: Uint8Array, from: ForwardingNode | undefined): CacheIdentity {
    const { clock, authenticator } = this.#deps
    const digest = sha256(Buffer.concat([proof, Buffer.from(from?.peerId ?? '')]))
    const known = this.#passes.get(digest)
    if (known !== undefined && clock.nowMs() - known.atMs < PASS_MS) return known.identity
    try {
      const { said, principal } = authenticator.identify(proof, from?.peerId)
      if (said.subject !== null) throw new Error(`${said.user} has signed a single call`)
      const identity = ofMember(principal)
      this.#passes.setNewest(digest, { identity, atMs: clock.nowMs() })
      return identity
    } catch (error) {
      throw new MeshError('MESH0607', `the bearer token is not valid: ${messageOf(error)}`)
    }
  }

  async #ofCacheToken(digest: Digest): Promise<CacheIdentity> {
    const { clock, catalog } = this.#deps
    if (catalog.current?.tokens.has(digest) !== true && !(await catalog.refresh()))
      throw new MeshError('MESH0120', 'this node does not know the token, and cannot ask the root')
    const token = catalog.current?.tokens.get(digest)
    const hints = ['make another: mesh token pass --cache NAME']
    if (token === undefined)
      throw new MeshError('MESH0607', 'the cache token is unknown or revoked', { hints })
    const { user, cache, mayWrite, notAfterWallMs } = token
    if (notAfterWallMs === 0)
      throw new MeshError(
        'MESH0607',
        'the cache token is suspended, because the root was restored to an earlier state',
        { hints: ['ask an operator to run: mesh root confirm-restore'] },
      )
    if (clock.wallMs() > notAfterWallMs) {
      const expired = `the cache token expired at ${new Date(notAfterWallMs).toISOString()}`
      throw new MeshError('MESH0607', expired, { hints })
    }
    this.#deps.authenticator.noteTokenUse({ kind: 'cache', digest, notAfterWallMs })
    return {
      user,
      mayRead: (name) => name === cache,
      mayWrite: (name) => mayWrite && name === cache,
    }
  }

  async #ofOidcToken(token: string): Promise<CacheIdentity> {
    const { clock, catalog } = this.#deps
    const digest = sha256(token)
    let exchange = this.#exchanges.get(digest)
    if (exchange === undefined || clock.nowMs() - (exchange.failedAtMs ?? Infinity) > FAILURE_MS)
      exchange = this.#exchange(token, digest)
    let grant = await exchange.grant
    const isOutdated =
      clock.wallMs() > grant.notAfterWallMs || grant.version < (catalog.current?.rulesVersion ?? 0)
    if (isOutdated) {
      const newer = this.#exchanges.get(digest)
      grant = await (
        newer === undefined || newer === exchange ? this.#exchange(token, digest) : newer
      ).grant
    }
    return {
      user: grant.user,
      mayRead: (name) => grant.read.includes(name),
      mayWrite: (name) => grant.write.includes(name),
      pass: grant.pass ?? undefined,
    }
  }

  #exchange(token: string, digest: Digest): Exchange {
    const exchange: Exchange = { grant: this.#askRoot(token, digest) }
    exchange.grant.catch(() => (exchange.failedAtMs = this.#deps.clock.nowMs()))
    this.#exchanges.setNewest(digest, exchange)
    return exchange
  }

  async #askRoot(token: string, digest: Digest): Promise<OidcAccessGrant> {
    const { clock, catalog, ask } = this.#deps
    using limit = deadline(clock, GRANT_MS_MAX, () => new Error('the root is slow'))
    try {
      const answer = await raceWithAbort(
        callRoute(ask, 'POST /api/oidc-grants', OidcGrantResponse, { body: { token } }),
        limit.signal,
      )
      const signed = Buffer.from(answer.grant, 'base64')
      const grant = catalog.openSigned(SIGNED_GRANT_FORMAT, signed)
      if (grant.token !== digest || clock.wallMs() > grant.notAfterWallMs + CLOCK_SKEW_MS_MAX)
        throw new Error('the grant is for another token, or has expired')
      return grant
    } catch (error) {
      if (hasCode(error, 'MESH0607')) throw error
      throw new MeshError('MESH0120', `the OIDC token cannot be verified now: ${messageOf(error)}`)
    }
  }
}

const ofMember = ({ user, roles }: Pick<Principal, 'user' | 'roles'>): CacheIdentity => ({
  user,
  mayRead: () => hasPermission(roles, 'readCaches'),
  mayWrite: () => hasPermission(roles, 'writeCaches'),
})
