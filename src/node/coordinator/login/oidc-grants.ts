/**
 * Exchanges OIDC tokens for grants at the root. Tokens of CI systems may expire in minutes, and clients of a cache cannot
 * renew theirs. So the root remembers when it first verified a token, and honours it from then on for as long as its
 * rule says, at any endpoint and across restarts.
 */
import { decodeJwt } from 'jose'
import type { Logger } from 'pino'
import * as z from 'zod'
import type { Clock } from '../../../base/clock.ts'
import { MeshError, messageOf } from '../../../base/errors.ts'
import { BoundedMap } from '../../../base/bounded-map.ts'
import { truncateText } from '../../../base/truncate-text.ts'
import { readPrivateObject } from '../../../io/fs/private-file.ts'
import type { OidcAccessGrant, SignedByRoot } from '../../../wire/caches/cache-catalog.ts'
import { CACHES_MAX } from '../../../wire/caches/caches.ts'
import { encodeObject } from '../../../wire/codec/cbor.ts'
import { DigestBytes, sha256, type Digest } from '../../../wire/core/digest.ts'
import { WallMs } from '../../../wire/trust/certificate.ts'
import { BEARER_TOKEN_PREFIX } from '../../../wire/trust/proof.ts'
import { OIDC_VALIDITY_MS_MAX, type OidcRule } from '../../config/oidc-settings.ts'
import type { Document } from '../../state/documents.ts'
import type { CallerAuthenticator } from '../../trust/caller-authenticator.ts'
import { vmOnlyUserName } from '../../../wire/trust/user-names.ts'
import { CLOCK_TOLERANCE_MS, OidcIssuer } from './oidc-issuer.ts'
import {
  isSameIssuer,
  claimMismatchOf,
  REASONS_CHARS_MAX,
  rightsOf,
  type Claims,
} from './oidc-rules.ts'

/** Maximum number of OIDC tokens whose first use is remembered. An evicted one is valid only until its own expiry. */
const SEEN_MAX = 20_000
const USER_CHARS_MAX = 180
const Seen = z.array(z.tuple([DigestBytes, WallMs])).max(SEEN_MAX)

interface GrantsDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly authenticator: Pick<CallerAuthenticator, 'prove' | 'node'>
  readonly rules: () => readonly OidcRule[]
}

export class OidcGrants {
  readonly #deps: GrantsDeps
  readonly #document: Document
  readonly #seen = new BoundedMap<Digest, number>(SEEN_MAX)
  /** Verifiers by issuer URL, created only for issuers that appear in a rule. */
  readonly #issuers = new Map<string, OidcIssuer>()

  constructor(deps: GrantsDeps, document: Document) {
    const seen = readPrivateObject(Seen, document, {
      holds: 'the OIDC tokens that were used',
      without: 'builds whose tokens have expired then lose their access',
    })
    this.#deps = deps
    this.#document = document
    for (const [digest, wallMs] of seen ?? []) this.#seen.set(digest, wallMs)
  }

  /** Exchanges a token for a grant. Throws MESH0607 if it is refused, or MESH0504 if the issuer is unreachable. */
  async grant(token: string): Promise<Omit<OidcAccessGrant, keyof SignedByRoot>> {
    const { clock, authenticator } = this.#deps
    const digest = sha256(token)
    const claims = claimsIn(token)
    const matching = await this.#verified(token, claims, this.#seen.has(digest))
    const nowWallMs = clock.wallMs()
    const firstSeenWallMs = this.#seen.get(digest) ?? (await this.#note(digest, nowWallMs))
    // Cap the issuer's expiry at the maximum validity that a rule may have.
    const expiresWallMs = Math.min(
      Math.floor(Number(claims['exp']) * 1000) + CLOCK_TOLERANCE_MS,
      nowWallMs + OIDC_VALIDITY_MS_MAX,
    )
    const issuedWallMs = Math.min(
      Math.floor(Number(claims['iat'] ?? Infinity) * 1000),
      firstSeenWallMs,
    )
    const rights = rightsOf(matching, { issuedWallMs, expiresWallMs, firstSeenWallMs, nowWallMs })
    if (rights === undefined)
      throw new MeshError(
        'MESH0607',
        `the OIDC token has expired; it was first used at ${new Date(firstSeenWallMs).toISOString()}`,
        {
          hints: ['for longer builds, raise valid-for in the rule, and max-age if it has one'],
        },
      )
    const { rule, read, write, maySubmit, requiresVm, notAfterWallMs } = rights
    const subject = typeof claims['sub'] === 'string' ? `/${claims['sub']}` : ''
    const user = `oidc:${rule}${subject}`
      .replaceAll(/\p{C}/gu, '?')
      .slice(0, USER_CHARS_MAX)
      .toWellFormed()
    const principal = {
      user: `${authenticator.node.user}/${requiresVm ? vmOnlyUserName(user) : user}`,
      roles: ['client'] as const,
      tags: [],
    }
    const proof = maySubmit
      ? authenticator.prove({ principal }, { subject: null }, notAfterWallMs - nowWallMs)
      : undefined
    return {
      token: digest,
      user,
      notAfterWallMs,
      read: read.slice(0, CACHES_MAX),
      write: write.slice(0, CACHES_MAX),
      pass: proof ? `${BEARER_TOKEN_PREFIX}${Buffer.from(proof).toString('base64url')}` : null,
    }
  }

  /** Verifies the token and returns the matching rules. Mismatched claims are only reported for a genuine token. */
  async #verified(token: string, claims: Claims, isKnown: boolean): Promise<OidcRule[]> {
    const { clock, rules } = this.#deps
    const ofIssuer = rules().filter(({ issuer }) => isSameIssuer(issuer, String(claims['iss'])))
    const [{ issuer: url } = {}] = ofIssuer
    if (url === undefined)
      throw new MeshError(
        'MESH0607',
        `no rule of [[trust.oidc]] at the root names the issuer ${truncateText(JSON.stringify(claims['iss']) ?? '', REASONS_CHARS_MAX)}`,
      )
    const issuer = this.#issuers.getOrInsertComputed(url, () => new OidcIssuer(clock, url))
    if (!isKnown) await issuer.verify(token)
    const matching = ofIssuer.filter((rule) => claimMismatchOf(rule, claims) === undefined)
    if (matching.length > 0) return matching
    const reasons = [...new Set(ofIssuer.map((rule) => claimMismatchOf(rule, claims)))].join(', ')
    throw new MeshError(
      'MESH0607',
      `no rule of [[trust.oidc]] at the root matches the OIDC token: ${truncateText(reasons, REASONS_CHARS_MAX)}`,
    )
  }

  async #note(digest: Digest, nowWallMs: number): Promise<number> {
    for (const [old, atWallMs] of this.#seen) {
      if (nowWallMs - atWallMs <= OIDC_VALIDITY_MS_MAX) break
      this.#seen.delete(old)
    }
    this.#seen.set(digest, nowWallMs)
    await this.#document
      .write(() => encodeObject(Seen, [...this.#seen]))
      .catch((error: unknown) =>
        this.#deps.log.warn({ err: error }, 'the use of an OIDC token was not stored'),
      )
    return nowWallMs
  }
}

function claimsIn(token: string): Claims {
  try {
    return decodeJwt(token)
  } catch (error) {
    throw new MeshError(
      'MESH0607',
      `the token is neither one of mesh nor a JWT: ${messageOf(error)}`,
    )
  }
}
