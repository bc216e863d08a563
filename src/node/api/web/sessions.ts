/**
 * Browser sessions: a one-time login link yields a cookie that page scripts cannot read and other sites cannot use.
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
import { DigestHex, sha256, type Digest } from '../../../wire/core/digest.ts'
import type { Caller, Principals } from '../../trust/principals.ts'
import type { SharedLogins } from './shared-logins.ts'

const CODE_MS = 5 * 60_000
const SESSION_MS = 12 * 3600_000
/** Codes and cookies that count at a time; the oldest goes. */
const CODES_MAX = 1_000
const SESSIONS_MAX = 10_000
const FILE = 'browsers.json'

interface Held {
  readonly asker: Caller
  readonly untilWallMs: number
}

const Kept = z.object({
  v: z.literal(1),
  cookie: z.string().regex(/^mesh_[0-9a-f]{8}$/),
  sessions: z.array(
    z.object({
      cookie: DigestHex,
      untilWallMs: z.int(),
      /** Who uses a socket of this node: what that one may do is looked up anew. */
      user: z.string().optional(),
      /** The signature of a member. */
      proof: z.base64().optional(),
    }),
  ),
})

export interface SessionsDeps {
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
  readonly principals: Pick<Principals, 'local' | 'shared' | 'prove'>
  /** At an endpoint: the logins that count at all endpoints. */
  readonly shared?: SharedLogins | undefined
}

export class Sessions {
  readonly #deps: SessionsDeps
  readonly #directory: string
  /** Of its own: a browser has one set of cookies for all ports of a host. */
  #cookie: string
  /** By the hash of what the other side has. */
  readonly #codes = new BoundedMap<Digest, Held>(CODES_MAX)
  readonly #sessions = new BoundedMap<Digest, Held>(SESSIONS_MAX)
  #writing: Promise<void> = Promise.resolve()

  /** With those of an earlier life. */
  static async open(deps: SessionsDeps, directory: string): Promise<Sessions> {
    const sessions = new Sessions(deps, directory)
    try {
      const bytes = readPrivate(join(directory, FILE))
      if (bytes !== undefined) sessions.#recall(Kept.parse(JSON.parse(bytes.toString())))
    } catch (error) {
      deps.log.warn({ err: error }, 'browsers have to log in again: their logins cannot be read')
    }
    return sessions
  }

  private constructor(deps: SessionsDeps, directory: string) {
    this.#deps = deps
    this.#directory = directory
    this.#cookie = `mesh_${Buffer.from(deps.random.bytes(4)).toString('hex')}`
  }

  /** For a link: whoever opens it first is `asker` here. */
  async invite(asker: Caller): Promise<string> {
    const { shared, principals } = this.#deps
    // Other endpoints cannot verify a user of a node without a certificate.
    if (shared !== undefined && (asker.proof ?? asker.principal?.holder) !== undefined)
      return shared.add('link', principals.prove(asker, null, CODE_MS + SESSION_MS), CODE_MS)
    return this.#keep(this.#codes, asker, CODE_MS)
  }

  /** The cookie for a code, as `set-cookie` wants it. Throws MESH0111 for one that was used or is too old. */
  async redeem(code: string, options: { readonly isSecure: boolean }): Promise<string> {
    const cookie = (await this.#redeemShared(code)) ?? this.#redeemOwn(code)
    const secure = options.isSecure ? '; Secure' : ''
    return `${cookie}; Path=/; HttpOnly; SameSite=Strict; Max-Age=${SESSION_MS / 1000}${secure}`
  }

  async #redeemShared(code: string): Promise<string | undefined> {
    const { shared } = this.#deps
    await shared?.caughtUp()
    const proof = shared?.find('link', code)
    if (shared === undefined || proof === undefined) return undefined
    const [secret] = await Promise.all([shared.add('session', proof, SESSION_MS), shared.end(code)])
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
    const secret = this.#keep(this.#sessions, held.asker, SESSION_MS)
    this.#write()
    return `${this.#cookie}=${secret}`
  }

  /** Resolves when `find` knows these cookies as the other endpoints do. */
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
      ? held.asker
      : undefined
  }

  async end(cookies: string | undefined): Promise<void> {
    const secret = this.#secretIn(cookies)
    if (secret !== undefined && this.#sessions.delete(sha256(secret))) this.#write()
    const sharedSecret = this.#sharedSecretIn(cookies)
    if (sharedSecret !== undefined) await this.#deps.shared?.end(sharedSecret)
  }

  /** Resolves when what was said so far is on disk. */
  async written(): Promise<void> {
    await this.#writing
    await this.#deps.shared?.written()
  }

  #keep(held: Map<Digest, Held>, asker: Caller, forMs: number): string {
    const secret = Buffer.from(this.#deps.random.bytes(32)).toString('base64url')
    held.set(sha256(secret), { asker, untilWallMs: this.#deps.clock.wallMs() + forMs })
    return secret
  }

  #sharedSecretIn(cookies: string | undefined): string | undefined {
    const { shared } = this.#deps
    return shared && this.#secretIn(cookies, shared.cookie)
  }

  #secretIn(cookies = '', name = this.#cookie): string | undefined {
    const [, secret] = new RegExp(`(?:^|;\\s*)${name}=([\\w-]{16,64})(?:;|$)`).exec(cookies) ?? []
    return secret
  }

  #recall({ cookie, sessions }: z.infer<typeof Kept>): void {
    this.#cookie = cookie
    const { local, shared } = this.#deps.principals
    for (const { cookie: key, untilWallMs, user, proof } of sessions) {
      if (untilWallMs < this.#deps.clock.wallMs()) continue
      const principal = [local, shared].find((one) => one.user === user)
      if (proof !== undefined)
        this.#sessions.set(key, {
          asker: { proof: new Uint8Array(Buffer.from(proof, 'base64')) },
          untilWallMs,
        })
      else if (principal !== undefined)
        this.#sessions.set(key, { asker: { principal }, untilWallMs })
    }
  }

  /** One write after the other; a disk that fails costs a login after the next start. */
  #write(): void {
    this.#writing = this.#writing.then(async () => {
      const sessions = [...this.#sessions].map(([cookie, { asker, untilWallMs }]) => ({
        ...{ cookie, untilWallMs, user: asker.principal?.user },
        proof: asker.proof && Buffer.from(asker.proof).toString('base64'),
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
