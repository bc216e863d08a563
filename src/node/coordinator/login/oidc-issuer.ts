/** Verifies the tokens of one OIDC issuer, with the keys that its discovery document names. */
import { createLocalJWKSet, errors, jwtVerify, type JWTVerifyGetKey } from 'jose'
import * as z from 'zod'
import { sleep, type Clock } from '../../../base/clock.ts'
import { MeshError, messageOf } from '../../../base/errors.ts'
import { collectBytes } from '../../../io/async/collect-bytes.ts'
import { openRedirectingAgent } from '../../../io/net/external-http.ts'
import { isIssuerUrl } from '../../config/oidc-settings.ts'
import { isSameIssuer } from './oidc-rules.ts'

/** Maximum age of cached keys before a refresh; a lower `max-age` takes precedence. */
const FRESH_MS = 10 * 60_000
/** Maximum age of cached keys while the issuer is down. */
const STALE_MS = 24 * 3600_000
/** Minimum interval between key fetches, however many tokens refer to an unknown key. */
const GAP_MS = 1_000
/** Time after a failed fetch during which cached keys are used without a refresh. */
const DOWN_MS = 10_000
export const ANSWER_MS = 4_000
export const DOCUMENT_BYTES_MAX = 1024 * 1024
/** Maximum clock skew between the issuer and the root. */
export const CLOCK_TOLERANCE_MS = 60_000

const Discovery = z.object({ issuer: z.string(), jwks_uri: z.string().refine(isIssuerUrl) })
const KeySet = z.object({ keys: z.array(z.looseObject({ kty: z.string() })).max(256) })

interface Keys {
  readonly find: JWTVerifyGetKey
  readonly atMs: number
  readonly freshMs: number
}

export class OidcIssuer {
  readonly #clock: Clock
  readonly #url: string
  #keys: Keys | undefined
  #fetching: Promise<Keys> | undefined
  #fetchedAtMs = -Infinity
  #failedAtMs = -Infinity

  constructor(clock: Clock, url: string) {
    this.#clock = clock
    this.#url = url.replace(/\/+$/, '')
  }

  /** Verifies the signature and time claims only. Throws MESH0607, or MESH0504 if the issuer's keys are unavailable. */
  async verify(token: string): Promise<void> {
    const keyOf: JWTVerifyGetKey = async (...asked) => {
      const known = this.#keys
      const ageMs = this.#clock.nowMs() - (known?.atMs ?? -Infinity)
      if (known === undefined || ageMs > STALE_MS) return (await this.#fetch()).find(...asked)
      const isDue = ageMs > known.freshMs && this.#clock.nowMs() - this.#failedAtMs > DOWN_MS
      const fresh = isDue ? await this.#fetch().catch(() => undefined) : undefined
      if (fresh !== undefined) return fresh.find(...asked)
      try {
        return await known.find(...asked)
      } catch (error) {
        if (!(error instanceof errors.JWKSNoMatchingKey)) throw error
        return (await this.#fetch()).find(...asked)
      }
    }
    try {
      await jwtVerify(token, keyOf, {
        requiredClaims: ['exp'],
        clockTolerance: CLOCK_TOLERANCE_MS / 1000,
        currentDate: new Date(this.#clock.wallMs()),
      })
    } catch (error) {
      if (error instanceof MeshError) throw error
      const hints =
        error instanceof errors.JWTExpired ? ['a token has to be used once before it expires'] : []
      throw new MeshError('MESH0607', `the OIDC token is not valid: ${messageOf(error)}`, { hints })
    }
  }

  #fetch(): Promise<Keys> {
    return (this.#fetching ??= this.#fetchKeys().finally(() => (this.#fetching = undefined)))
  }

  async #fetchKeys(): Promise<Keys> {
    const gapMs = this.#fetchedAtMs + GAP_MS - this.#clock.nowMs()
    if (gapMs > 0) await sleep(this.#clock, gapMs)
    this.#fetchedAtMs = this.#clock.nowMs()
    try {
      const discovery = await readJson(`${this.#url}/.well-known/openid-configuration`)
      const found = Discovery.parse(discovery.value)
      if (!isSameIssuer(found.issuer, this.#url)) throw new Error(`it calls itself ${found.issuer}`)
      const { value, freshMs } = await readJson(found.jwks_uri)
      const find = createLocalJWKSet(KeySet.parse(value))
      return (this.#keys = { find, freshMs, atMs: this.#clock.nowMs() })
    } catch (error) {
      this.#failedAtMs = this.#clock.nowMs()
      throw new MeshError(
        'MESH0504',
        `the keys of the issuer ${this.#url} cannot be read: ${messageOf(error)}`,
      )
    }
  }
}

async function readJson(url: string): Promise<{ value: unknown; freshMs: number }> {
  const limits = { connectMs: ANSWER_MS, headersTimeout: ANSWER_MS, bodyTimeout: ANSWER_MS }
  const dispatcher = openRedirectingAgent(url, limits)
  try {
    const { origin, pathname, search } = new URL(url)
    const { statusCode, headers, body } = await dispatcher.request({
      origin,
      path: pathname + search,
      method: 'GET',
    })
    const bytes = await collectBytes(body, DOCUMENT_BYTES_MAX)
    if (statusCode !== 200) throw new Error(`${url} answered ${statusCode}`)
    const [, seconds = Infinity] = /\bmax-age=(\d+)/i.exec(String(headers['cache-control'])) ?? []
    const freshMs = Math.max(GAP_MS, Math.min(FRESH_MS, Number(seconds) * 1000))
    return { value: JSON.parse(Buffer.from(bytes).toString()), freshMs }
  } finally {
    await dispatcher.destroy()
  }
}
