/**
 * The login links and sessions that all endpoints accept. Each is a bearer token encrypted with the browser's secret,
 * so an endpoint can only use logins that a browser presents to it. A logout is kept as a tombstone until the login
 * expires, and overrides other copies.
 */
import { createCipheriv, createDecipheriv, createHmac } from 'node:crypto'
import { join } from 'node:path'
import type { Logger } from 'pino'
import * as z from 'zod'
import type { Clock } from '../../../base/clock.ts'
import type { Random } from '../../../base/random.ts'
import { ConditionVariable } from '../../../io/async/condition-variable.ts'
import { readPrivate, writePrivate } from '../../../io/fs/private-file.ts'
import { sha256, type Digest } from '../../../wire/core/digest.ts'
import {
  Login,
  LOGINS_PER_CALL_MAX,
  type EndpointCall,
} from '../../../wire/caches/endpoint-messages.ts'
import type { EndpointLinks } from '../../caches/endpoint-links.ts'
import { SerialQueue } from '../../../io/async/serial-queue.ts'

/** Maximum number of logins; those that expire first are dropped. */
const LOGINS_MAX = 10_000
/** Maximum lifetime of a login; longer-lived logins from other endpoints are ignored. */
const LIFE_MS_MAX = 13 * 3600_000
/** Maximum time that a restarted endpoint waits for missed logins and logouts. */
const CATCH_UP_MS = 3_000
const FILE = 'logins.json'
const CIPHER = 'aes-256-gcm'
const TAG_BYTES = 16
/** A fixed nonce is safe, since each key encrypts only one message. */
const NONCE = Buffer.alloc(12)

const Stored = z.object({ v: z.literal(1), logins: z.array(Login).max(LOGINS_MAX) })

type Use = 'link' | 'session'

interface Deps {
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
  readonly endpointLinks: EndpointLinks
}

export class SharedLogins {
  /** The name of the cookie, which is the same at all endpoints of a mesh. */
  readonly cookie: string
  readonly #deps: Deps
  readonly #directory: string
  readonly #logins = new Map<Digest, Login>()
  readonly #completed: ConditionVariable
  #isComplete = false
  #caughtUp: Promise<unknown> | undefined
  #isWriteDue = false
  readonly #writing = new SerialQueue()

  static open(
    deps: Deps,
    options: { readonly directory: string; readonly mesh: string },
  ): SharedLogins {
    const shared = new SharedLogins(deps, options.directory, options.mesh)
    try {
      const bytes = readPrivate(join(options.directory, FILE))
      if (bytes !== undefined) shared.#merge(Stored.parse(JSON.parse(bytes.toString())).logins)
    } catch (error) {
      deps.log.warn({ err: error }, 'the stored logins of endpoints cannot be read')
    }
    return shared
  }

  private constructor(deps: Deps, directory: string, mesh: string) {
    this.#deps = deps
    this.#directory = directory
    this.cookie = `mesh_${sha256(mesh).slice(0, 8)}`
    this.#completed = new ConditionVariable(deps.clock)
    deps.endpointLinks.sendOnLink(() => this.#all())
    deps.endpointLinks.handle('logins', ({ logins, isComplete }) => {
      if (this.#merge(logins)) this.#write()
      this.#isComplete ||= isComplete
      this.#completed.ring()
    })
  }

  /** Resolves when another endpoint has sent its logins, or after `CATCH_UP_MS`. The wait happens only once. */
  caughtUp(): Promise<unknown> {
    return (this.#caughtUp ??= this.#completed.until(() => this.#isComplete, CATCH_UP_MS))
  }

  /** Stores a login, and returns the browser's secret once the connected endpoints have the login too. */
  async add(use: Use, proof: Uint8Array, lifeMs: number): Promise<string> {
    const { clock, random } = this.#deps
    const secret = Buffer.from(random.bytes(32)).toString('base64url')
    const untilWallMs = clock.wallMs() + lifeMs
    const cipher = createCipheriv(CIPHER, keyOf(secret, use, untilWallMs), NONCE)
    const bytes = Buffer.concat([cipher.update(proof), cipher.final(), cipher.getAuthTag()])
    await this.#change({ id: sha256(secret), untilWallMs, encrypted: bytes.toString('base64') })
    return secret
  }

  /** Decrypts a login's bearer token, which the caller must still verify. */
  find(use: Use, secret: string): Uint8Array<ArrayBuffer> | undefined {
    const { encrypted = null, untilWallMs = 0 } = this.#logins.get(sha256(secret)) ?? {}
    if (encrypted === null || untilWallMs < this.#deps.clock.wallMs()) return undefined
    const bytes = Buffer.from(encrypted, 'base64')
    const cipher = createDecipheriv(CIPHER, keyOf(secret, use, untilWallMs), NONCE, {
      authTagLength: TAG_BYTES,
    })
    try {
      cipher.setAuthTag(bytes.subarray(-TAG_BYTES))
      return new Uint8Array(
        Buffer.concat([cipher.update(bytes.subarray(0, -TAG_BYTES)), cipher.final()]),
      )
    } catch {
      // A link's secret was used as a session or vice versa, or the login was tampered with.
      return undefined
    }
  }

  async end(secret: string): Promise<void> {
    const login = this.#logins.get(sha256(secret))
    if (login !== undefined) await this.#change({ ...login, encrypted: null })
  }

  written(): Promise<void> {
    return this.#writing.settled()
  }

  async #change(login: Login): Promise<void> {
    if (!this.#merge([login])) return
    this.#write()
    await this.#deps.endpointLinks.callAll({ kind: 'logins', logins: [login], isComplete: false })
    await this.#writing.settled()
  }

  /** Merges logins and logouts. Returns whether anything changed. */
  #merge(logins: readonly Login[]): boolean {
    const nowWallMs = this.#deps.clock.wallMs()
    let isChanged = false
    for (const login of logins) {
      const known = this.#logins.get(login.id)
      const isNews = known === undefined || (known.encrypted !== null && login.encrypted === null)
      if (!isNews || login.untilWallMs > nowWallMs + LIFE_MS_MAX) continue
      this.#logins.set(login.id, { ...(known ?? login), encrypted: login.encrypted })
      isChanged = true
    }
    if (!isChanged) return false
    for (const { id, untilWallMs } of [...this.#logins.values()].toSorted(
      (a, b) => a.untilWallMs - b.untilWallMs,
    ))
      if (untilWallMs < nowWallMs || this.#logins.size > LOGINS_MAX) this.#logins.delete(id)
    return true
  }

  *#all(): Generator<EndpointCall> {
    const rest = [...this.#logins.values()]
    do
      yield {
        kind: 'logins',
        logins: rest.splice(0, LOGINS_PER_CALL_MAX),
        isComplete: rest.length === 0,
      }
    while (rest.length > 0)
  }

  #write(): void {
    if (this.#isWriteDue) return
    this.#isWriteDue = true
    void this.#writing.run(async () => {
      this.#isWriteDue = false
      const text = JSON.stringify({ v: 1, logins: [...this.#logins.values()] })
      await writePrivate(this.#directory, FILE, `${text}\n`).catch((error: unknown) =>
        this.#deps.log.warn({ err: error }, 'the logins of endpoints could not be stored'),
      )
    })
  }
}

/** Derives a login's key. It depends on the expiry, so no endpoint can extend a login. */
const keyOf = (secret: string, use: Use, untilWallMs: number): Buffer =>
  createHmac('sha256', secret).update(`${use} ${untilWallMs}`).digest()
