/**
 * Browser sessions: a login yields a cookie that page scripts cannot read and other sites cannot use.
 * Sessions survive a restart of the node; only the hash of a cookie is stored.
 */
import { join } from 'node:path'
import type { Logger } from 'pino'
import * as z from 'zod'
import type { Clock } from '../../../base/clock.ts'
import { MeshError } from '../../../base/errors.ts'
import { BoundedMap } from '../../../base/bounded-map.ts'
import type { Random } from '../../../base/random.ts'
import { readPrivate, writePrivate } from '../../../io/fs/private-file.ts'
import { SESSION_MS_MAX } from '../../../wire/api/logins.ts'
import { DigestHex, sha256, type Digest } from '../../../wire/core/digest.ts'
import type { Caller, CallerAuthenticator } from '../../trust/caller-authenticator.ts'
import type { SharedLogins } from './shared-logins.ts'
import { SerialQueue } from '../../../io/async/serial-queue.ts'

const CODE_MS = 5 * 60_000
/** Maximum numbers of valid login codes and sessions; the oldest is evicted. */
const CODES_MAX = 1_000
const SESSIONS_MAX = 10_000
const FILE = 'browsers.json'

interface Held {
  readonly caller: Caller
  readonly untilWallMs: number
}

interface CookieOptions {
  readonly isSecure: boolean
  readonly lifeMs: number
}

const withAttributes = (cookie: string, { isSecure, lifeMs }: CookieOptions): string =>
  `${cookie}; Path=/; HttpOnly; SameSite=Strict; Max-Age=${Math.ceil(lifeMs / 1000)}${isSecure ? '; Secure' : ''}`

const Kept = z.object({
  v: z.literal(1),
  cookie: z.string().regex(/^mesh_[0-9a-f]{8}$/),
  sessions: z.array(
    z.object({
      cookie: DigestHex,
      untilWallMs: z.int(),
      /** Name of a unix socket user, whose permissions are looked up again on load. */
      user: z.string().optional(),
      /** A member's signed bearer token. */
      proof: z.base64().optional(),
    }),
  ),
})

export interface BrowserSessionsDeps {
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
  readonly authenticator: Pick<CallerAuthenticator, 'local' | 'shared' | 'prove'>
  /** Logins accepted by all endpoints. Set only on an endpoint. */
  readonly shared?: SharedLogins | undefined
}

export class BrowserSessions {
  readonly #deps: BrowserSessionsDeps
  readonly #directory: string
  /** Cookie name unique to this node, since browsers share cookies across all ports of a host. */
  #cookie: string
  /** Pending logins by the hash of their code. */
  readonly #codes = new BoundedMap<Digest, Held>(CODES_MAX)
  readonly #sessions = new BoundedMap<Digest, Held>(SESSIONS_MAX)
  readonly #writing = new SerialQueue()

  /** Loads the sessions stored before a restart. */
  static async open(deps: BrowserSessionsDeps, directory: string): Promise<BrowserSessions> {
    const sessions = new BrowserSessions(deps, directory)
    try {
      const bytes = readPrivate(join(directory, FILE))
      if (bytes !== undefined) sessions.#recall(Kept.parse(JSON.parse(bytes.toString())))
    } catch (error) {
      deps.log.warn({ err: error }, 'browsers have to log in again: their logins cannot be read')
    }
    return sessions
  }

  private constructor(deps: BrowserSessionsDeps, directory: string) {
    this.#deps = deps
    this.#directory = directory
    this.#cookie = `mesh_${Buffer.from(deps.random.bytes(4)).toString('hex')}`
  }

  /** Returns a one-time code that logs a browser in as `asker`. */
  async invite(caller: Caller): Promise<string> {
    const { shared, authenticator } = this.#deps
    // Share the login with other endpoints only if they can verify the user, which takes a certificate.
    if (shared !== undefined && (caller.proof ?? caller.principal?.holder) !== undefined)
      return shared.add(
        'link',
        authenticator.prove(caller, { subject: null }, CODE_MS + SESSION_MS_MAX),
        CODE_MS,
      )
    return this.#keep(this.#codes, caller, CODE_MS)
  }

  /** Exchanges a login code for a Set-Cookie value. Throws MESH0111 if the code is used or expired. */
  async redeem(code: string, options: { readonly isSecure: boolean }): Promise<string> {
    const cookie = (await this.#redeemShared(code)) ?? this.#redeemOwn(code)
    return withAttributes(cookie, { ...options, lifeMs: SESSION_MS_MAX })
  }

  /** Starts a session for a verified bearer token, and returns the Set-Cookie value. */
  async begin(proof: Uint8Array<ArrayBuffer>, options: CookieOptions): Promise<string> {
    const { shared } = this.#deps
    const secret =
      (await shared?.add('session', proof, options.lifeMs)) ??
      this.#keep(this.#sessions, { proof }, options.lifeMs)
    if (shared === undefined) this.#write()
    return withAttributes(`${shared?.cookie ?? this.#cookie}=${secret}`, options)
  }

  async #redeemShared(code: string): Promise<string | undefined> {
    const { shared } = this.#deps
    await shared?.caughtUp()
    const proof = shared?.find('link', code)
    if (shared === undefined || proof === undefined) return undefined
    const [secret] = await Promise.all([
      shared.add('session', proof, SESSION_MS_MAX),
      shared.end(code),
    ])
    return `${shared.cookie}=${secret}`
  }

  #redeemOwn(code: string): string {
    const key = sha256(code)
    const held = this.#codes.get(key)
    this.#codes.delete(key)
    if (held === undefined || held.untilWallMs < this.#deps.clock.wallMs())
      throw new MeshError('MESH0111', 'this login link was used, or is older than 5 minutes', {
        hints: ['make another: mesh dashboard'],
      })
    const secret = this.#keep(this.#sessions, held.caller, SESSION_MS_MAX)
    this.#write()
    return `${this.#cookie}=${secret}`
  }

  /** Waits for the other endpoints' logins if the cookies include a shared session. */
  async ready(cookies: string | undefined): Promise<void> {
    if (this.#sharedSecretIn(cookies) !== undefined) await this.#deps.shared?.caughtUp()
  }

  find(cookies: string | undefined): Caller | undefined {
    const sharedSecret = this.#sharedSecretIn(cookies)
    const proof =
      sharedSecret === undefined ? undefined : this.#deps.shared?.find('session', sharedSecret)
    if (proof !== undefined) return { proof }
    const secret = this.#secretIn(cookies)
    const held = secret === undefined ? undefined : this.#sessions.get(sha256(secret))
    return held !== undefined && held.untilWallMs >= this.#deps.clock.wallMs()
      ? held.caller
      : undefined
  }

  async end(cookies: string | undefined): Promise<void> {
    const secret = this.#secretIn(cookies)
    if (secret !== undefined && this.#sessions.delete(sha256(secret))) this.#write()
    const sharedSecret = this.#sharedSecretIn(cookies)
    if (sharedSecret !== undefined) await this.#deps.shared?.end(sharedSecret)
  }

  /** Resolves when all session changes so far are on disk. */
  async written(): Promise<void> {
    await this.#writing.settled()
    await this.#deps.shared?.written()
  }

  #keep(held: Map<Digest, Held>, caller: Caller, forMs: number): string {
    const secret = Buffer.from(this.#deps.random.bytes(32)).toString('base64url')
    held.set(sha256(secret), { caller, untilWallMs: this.#deps.clock.wallMs() + forMs })
    return secret
  }

  #sharedSecretIn(cookies: string | undefined): string | undefined {
    const { shared } = this.#deps
    return shared && this.#secretIn(cookies, shared.cookie)
  }

  #secretIn(cookies = '', name = this.#cookie): string | undefined {
    if (cookies === '') return undefined
    const [, secret] = new RegExp(`(?:^|;\\s*)${name}=([\\w-]{16,64})(?:;|$)`).exec(cookies) ?? []
    return secret
  }

  #recall({ cookie, sessions }: z.infer<typeof Kept>): void {
    this.#cookie = cookie
    const { local, shared } = this.#deps.authenticator
    for (const { cookie: key, untilWallMs, user, proof } of sessions) {
      if (untilWallMs < this.#deps.clock.wallMs()) continue
      const principal = [local, shared].find((one) => one.user === user)
      if (proof !== undefined)
        this.#sessions.set(key, {
          caller: { proof: new Uint8Array(Buffer.from(proof, 'base64')) },
          untilWallMs,
        })
      else if (principal !== undefined)
        this.#sessions.set(key, { caller: { principal }, untilWallMs })
    }
  }

  /** Queues a write of the sessions. A failure only means that browsers must log in again after a restart. */
  #write(): void {
    void this.#writing.run(async () => {
      const sessions = [...this.#sessions].map(([cookie, { caller, untilWallMs }]) => ({
        cookie,
        untilWallMs,
        user: caller.principal?.user,
        proof: caller.proof && Buffer.from(caller.proof).toString('base64'),
      }))
      const kept = JSON.stringify({ v: 1, cookie: this.#cookie, sessions })
      try {
        await writePrivate(this.#directory, FILE, `${kept}\n`)
      } catch (error) {
        this.#deps.log.warn({ err: error }, 'logins of browsers could not be kept')
      }
    })
  }
}
