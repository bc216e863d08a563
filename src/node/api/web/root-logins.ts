/** Passes the steps of the login page to the root, and ends the sessions that the root no longer accepts. */
import type { ServerResponse } from 'node:http'
import { deadline, type Clock } from '../../../base/clock.ts'
import { hasCode, MeshError } from '../../../base/errors.ts'
import { raceWithAbort } from '../../../base/or-aborted.ts'
import { TokenBuckets } from '../../../base/token-bucket.ts'
import { LoginProviders, LoginResponse, LoginStartResponse } from '../../../wire/api/logins.ts'
import { parseWith } from '../../../wire/codec/cbor.ts'
import { throwIfRateLimited } from '../../coordinator/calls/member-rate-limits.ts'
import type { Caller, CallerAuthenticator } from '../../trust/caller-authenticator.ts'
import type { BrowserSessions } from './sessions.ts'
import { pathOf } from '../../../wire/routes/route-path.ts'

/** Rate of all anonymous calls that this node passes on. They count against its own share of the root's time. */
const LOGIN_CALLS = { perSecond: 20, burst: 400 }
/** Interval at which the session of an open stream is checked. */
const RECHECK_MS = 3_000
const CHECK_MS_MAX = 2_000

interface RootLoginsDeps {
  readonly clock: Clock
  readonly authenticator: Pick<CallerAuthenticator, 'identify' | 'node'>
  readonly sessions: BrowserSessions
  /** Sends the coordinator a GET, or a POST if there is a body. */
  readonly ask: (by: Caller, path: string, body?: string) => Promise<unknown>
}

export class RootLogins {
  readonly #deps: RootLoginsDeps
  readonly #calls = new TokenBuckets(LOGIN_CALLS)

  constructor(deps: RootLoginsDeps) {
    this.#deps = deps
  }

  /** Lists the providers: none if this node may not serve other users. */
  async providers(): Promise<LoginProviders> {
    try {
      return parseWith(
        LoginProviders,
        await this.#ask(pathOf('GET /api/oidc-providers')),
        'providers',
      )
    } catch (error) {
      if (hasCode(error, 'MESH0603', 'MESH0604')) return { providers: [] }
      throw error
    }
  }

  async start(body: string): Promise<LoginStartResponse> {
    return parseWith(
      LoginStartResponse,
      await this.#ask(pathOf('POST /api/login-starts'), body || '{}'),
      'login',
    )
  }

  /** Exchanges a token or a provider's response for a Set-Cookie value. */
  async finish(body: string, options: { readonly isSecure: boolean }): Promise<string> {
    const { proof, lifeMs } = parseWith(
      LoginResponse,
      await this.#ask(pathOf('POST /api/logins'), body || '{}'),
      'login',
    )
    return this.#deps.sessions.begin(new Uint8Array(Buffer.from(proof, 'base64')), {
      ...options,
      lifeMs,
    })
  }

  async #ask(path: string, body?: string): Promise<unknown> {
    const { clock, authenticator, ask } = this.#deps
    throwIfRateLimited(this.#calls.take('', clock.nowMs()), 'too many browsers log in at this node')
    try {
      return await ask({ principal: authenticator.node }, path, body)
    } catch (error) {
      // The original message has addresses, which are not for anonymous visitors.
      if (hasCode(error, 'MESH0120'))
        throw new MeshError('MESH0120', 'a login needs the root, which this node cannot reach', {
          hints: ['try again later'],
        })
      throw error
    }
  }

  /** Checks the request's session now, and repeatedly while its response is open. An ended session's stream is cut. */
  async guard(cookies: string | undefined, response: ServerResponse): Promise<void> {
    if (!(await this.#check(cookies)) || response.destroyed) return
    const { clock } = this.#deps
    const recheck = async (): Promise<void> => {
      const isValid = await this.#check(cookies).catch(() => false)
      if (response.destroyed) return
      if (isValid) timer = clock.setTimer(RECHECK_MS, () => void recheck())
      else response.destroy()
    }
    let timer = clock.setTimer(RECHECK_MS, () => void recheck())
    response.once('close', () => timer.cancel())
  }

  /** Returns whether the cookies name a valid session. */
  async #check(cookies: string | undefined): Promise<boolean> {
    const { clock, authenticator, sessions, ask } = this.#deps
    const session = sessions.find(cookies)
    if (session?.proof === undefined) return session !== undefined
    let isVerified = false
    try {
      if (authenticator.identify(session.proof, undefined).principal.grant === undefined)
        return true
      isVerified = true
      using limit = deadline(clock, CHECK_MS_MAX, () => new Error('the root is slow'))
      await raceWithAbort(ask(session, pathOf('GET /api/whoami')), limit.signal)
      return true
    } catch (error) {
      // An outage of the root logs nobody out.
      if (!hasCode(error, 'MESH0603')) return isVerified
      await sessions.end(cookies)
      return false
    }
  }
}
