/** Logs browsers in at the root, by the OIDC rules and tokens that also guard the caches. See ADR 40. */
import { isDeepStrictEqual } from 'node:util'
import type { Clock } from '../../../base/clock.ts'
import { MeshError, messageOf } from '../../../base/errors.ts'
import { lazyResource, type LazyResource } from '../../../base/lazy-resource.ts'
import type { Random } from '../../../base/random.ts'
import { TokenBuckets } from '../../../base/token-bucket.ts'
import type { LoginRequest, LoginStartRequest } from '../../../wire/api/logins.ts'
import {
  SESSION_MS_MAX,
  type LoginProviders,
  type LoginResponse,
  type LoginStartResponse,
  type OidcCallback,
} from '../../../wire/api/logins.ts'
import { BUILDS_TOKEN_SCOPE } from '../../../wire/caches/caches.ts'
import { sha256, type Digest } from '../../../wire/core/digest.ts'
import { BEARER_TOKEN_PREFIX } from '../../../wire/trust/proof.ts'
import type { Role } from '../../../wire/trust/roles.ts'
import type { LoginProvider } from '../../config/login-settings.ts'
import type { OidcRule } from '../../config/oidc-settings.ts'
import type { TrustConfig } from '../../config/trust-settings.ts'
import type { AuditLog } from '../../trust/audit-log.ts'
import type { CallerAuthenticator } from '../../trust/caller-authenticator.ts'
import { visitorNameOf, vmOnlyUserName } from '../../../wire/trust/user-names.ts'
import { throwIfRateLimited } from '../calls/member-rate-limits.ts'
import { callerNameOf, type UserCall } from '../calls/user-call.ts'
import type { OidcCodeFlow } from './oidc-code-flow.ts'
import { dashboardAccessOf, personOf } from './oidc-rules.ts'

/** Rate of audit entries per user, so that logins cannot flush the audit log. Unidentified visitors count as one user. */
const AUDITED = { perSecond: 0.1, burst: 200 }

type Settings = Pick<TrustConfig, 'oidc' | 'login'>

/** A usable token that lets a visitor read builds. */
interface BuildsToken {
  readonly id: string
  readonly name: string
  readonly digest: Digest
  readonly notAfterWallMs: number
}

interface LoginsDeps {
  readonly clock: Clock
  readonly random: Random
  readonly authenticator: CallerAuthenticator
  readonly tokens: { forBuilds(): readonly BuildsToken[] }
}

interface Provider {
  readonly settings: LoginProvider
  readonly flow: LazyResource<OidcCodeFlow>
}

interface Session {
  readonly user: string
  readonly proof: Uint8Array
  readonly lifeMs: number
  /** Names the rule or token for the audit log. */
  readonly note: string
}

/** Shortens the digest of a rule or token to the 16 bytes that fit into a proof's nonce. */
const grantIdOf = (digest: Digest): string => digest.slice(0, 32)

const grantIdOfRule = (provider: LoginProvider, rule: OidcRule): string =>
  grantIdOf(sha256(JSON.stringify([provider.name, provider.issuer, provider['client-id'], rule])))

export class LoginsApi implements AsyncDisposable {
  readonly #deps: LoginsDeps
  readonly #audited = new TokenBuckets(AUDITED)
  #providers: readonly Provider[] = []
  #rules: readonly OidcRule[] = []
  #ruleGrants = new Set<string>()

  constructor(deps: LoginsDeps, settings: Settings) {
    this.#deps = deps
    this.#configure(settings)
    deps.authenticator.isGrantInForce = (id) =>
      this.#ruleGrants.has(id) ||
      deps.tokens.forBuilds().some(({ digest }) => grantIdOf(digest) === id)
  }

  async reload(settings: Settings): Promise<void> {
    const before = this.#providers
    this.#configure(settings)
    await closeAll(before.filter((one) => !this.#providers.includes(one)))
  }

  #configure({ login, oidc }: Settings): void {
    this.#rules = oidc
    this.#ruleGrants = new Set(login.flatMap((one) => oidc.map((rule) => grantIdOfRule(one, rule))))
    this.#providers = login.map(
      (settings) =>
        this.#providers.find((one) => isDeepStrictEqual(one.settings, settings)) ?? {
          settings,
          flow: lazyResource(
            async () =>
              new (await import('./oidc-code-flow.ts')).OidcCodeFlow(this.#deps.clock, settings),
          ),
        },
    )
  }

  providers(): LoginProviders {
    return { providers: this.#providers.map(({ settings }) => settings.name) }
  }

  async start({ provider, origin }: LoginStartRequest): Promise<LoginStartResponse> {
    const secret = Buffer.from(this.#deps.random.bytes(32)).toString('base64url')
    const flow = await this.#providerNamed(provider).flow.get()
    return { url: await flow.start(origin, secret), secret }
  }

  /** Returns a session, and audits the login or its refusal. Throws MESH0504, MESH0603 and MESH0605. */
  async finish(request: LoginRequest, call: UserCall, audit: AuditLog): Promise<LoginResponse> {
    const { clock } = this.#deps
    const entry = { by: '(unknown)', did: 'dashboard login', to: callerNameOf(call) }
    let session: Session
    try {
      session =
        'token' in request
          ? this.#byToken(request.token)
          : await this.#byProvider(request, (user) => (entry.by = user))
    } catch (error) {
      if (this.#audited.take(entry.by, clock.nowMs()) === 0)
        await audit.add({ ...entry, denied: messageOf(error).replaceAll(/\p{C}/gu, '?') })
      throw error
    }
    const { user, proof, lifeMs, note } = session
    throwIfRateLimited(this.#audited.take(user, clock.nowMs()), `${user} logs in too often`)
    await audit.add({ ...entry, by: user, note })
    return { proof: Buffer.from(proof).toString('base64'), lifeMs }
  }

  async #byProvider(
    callback: OidcCallback,
    onIdentified: (user: string) => void,
  ): Promise<Session> {
    const { settings, flow } = this.#providerNamed(callback.provider)
    const claims = await (await flow.get()).finish(callback)
    const name = visitorNameOf(settings.name, personOf(claims))
    onIdentified(this.#userOf(name))
    const { rule, roles, requiresVm } = dashboardAccessOf(this.#rules, claims)
    const lifeMs = Math.min(rule.validMs, rule.ageMsMax ?? Infinity)
    return {
      ...this.#admit(
        requiresVm ? vmOnlyUserName(name) : name,
        roles,
        grantIdOfRule(settings, rule),
        lifeMs,
      ),
      note: `rule ${rule.name}: ${rule.dashboard}`,
    }
  }

  #byToken(text: string): Session {
    if (text.startsWith(BEARER_TOKEN_PREFIX)) return this.#byMemberToken(text)
    const { clock, tokens } = this.#deps
    const digest = sha256(text)
    const token = tokens.forBuilds().find((one) => one.digest === digest)
    if (token === undefined)
      throw tokenRefusal('it is unknown, expired, revoked, or made for another purpose')
    this.#deps.authenticator.noteTokenUse({
      kind: 'cache',
      digest: token.digest,
      notAfterWallMs: token.notAfterWallMs,
    })
    const lifeMs = token.notAfterWallMs - clock.wallMs()
    return {
      ...this.#admit(visitorNameOf('token', token.name), [], grantIdOf(digest), lifeMs),
      note: `token ${token.id}: builds`,
    }
  }

  #byMemberToken(text: string): Session {
    const { clock, authenticator } = this.#deps
    const proof = Buffer.from(text.slice(BEARER_TOKEN_PREFIX.length), 'base64url')
    try {
      const { said, principal } = authenticator.identify(proof, undefined)
      const lifeMs = Math.min(said.notAfterWallMs - clock.wallMs(), SESSION_MS_MAX)
      if (said.subject !== null) throw new Error('it is not a bearer token')
      if (lifeMs <= 0) throw new Error('it has expired')
      return { user: principal.user, proof, lifeMs, note: 'bearer token' }
    } catch (error) {
      throw tokenRefusal(messageOf(error))
    }
  }

  #admit(
    name: string,
    roles: readonly Role[],
    grant: string,
    allowedMs: number,
  ): Omit<Session, 'note'> {
    const user = this.#userOf(name)
    const lifeMs = Math.max(0, Math.floor(Math.min(allowedMs, SESSION_MS_MAX)))
    const principal = { user, roles, tags: [], grant }
    return {
      user,
      lifeMs,
      proof: this.#deps.authenticator.prove({ principal }, { subject: null }, lifeMs),
    }
  }

  #userOf(visitor: string): string {
    return `${this.#deps.authenticator.node.user}/${visitor}`
  }

  #providerNamed(name: string): Provider {
    const provider = this.#providers.find(({ settings }) => settings.name === name)
    if (provider !== undefined) return provider
    throw new MeshError(
      'MESH0603',
      `[[trust.login]] at the root has no provider ${JSON.stringify(name)}`,
      {
        hints: ['reload the login page'],
      },
    )
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#deps.authenticator.isGrantInForce = undefined
    await closeAll(this.#providers)
  }
}

async function closeAll(providers: readonly Provider[]): Promise<void> {
  for (const { flow } of providers) await (await flow.ifOpen())?.[Symbol.asyncDispose]()
}

const tokenRefusal = (reason: string): MeshError =>
  new MeshError('MESH0603', `this token does not open the dashboard: ${reason}`, {
    hints: [`ask an operator for one: mesh token pass --cache ${BUILDS_TOKEN_SCOPE}`],
  })
