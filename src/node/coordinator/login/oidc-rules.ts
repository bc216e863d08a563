/** The rights that the rules of `[[trust.oidc]]` give the holder of a verified token. Pure. */
import { MeshError } from '../../../base/errors.ts'
import { matchesGlob } from '../../../base/glob.ts'
import { truncateText } from '../../../base/truncate-text.ts'
import { sha256 } from '../../../wire/core/digest.ts'
import type { Role } from '../../../wire/trust/roles.ts'
import { DASHBOARD_ACCESS, type OidcRule } from '../../config/oidc-settings.ts'

export const REASONS_CHARS_MAX = 600
const PERSON_CHARS_MAX = 80
const GOOGLE_ISSUER = 'https://accounts.google.com'
const GOOGLE_ADDRESS = /(?:@gmail|[@.]gserviceaccount)\.com$/

export type Claims = Readonly<Record<string, unknown>>

export const isSameIssuer = (a: string, b: string): boolean =>
  a.replace(/\/+$/, '') === b.replace(/\/+$/, '')

/** Returns a claim's values as strings. A claim may be a list, and GitLab encodes booleans as strings. */
const textsOf = (claim: unknown): string[] =>
  [claim]
    .flat()
    .flatMap((one) => (['string', 'number', 'boolean'].includes(typeof one) ? [String(one)] : []))

const hasVerifiedEmail = (claims: Claims): boolean =>
  textsOf(claims['email_verified']).join() === 'true'

/** Describes the first claim, if any, that does not match the rule, without revealing the expected value. */
export function claimMismatchOf(rule: OidcRule, claims: Claims): string | undefined {
  const shown = (name: string): string => `${name} is ${JSON.stringify(claims[name]) ?? 'absent'}`
  if (!textsOf(claims['iss']).some((issuer) => isSameIssuer(issuer, rule.issuer)))
    return shown('iss')
  if (!textsOf(claims['aud']).includes(rule.audience)) return shown('aud')
  for (const [name, patterns] of Object.entries(rule.claims)) {
    const values = textsOf(Object.hasOwn(claims, name) ? claims[name] : undefined)
    if (!patterns.some((pattern) => values.some((value) => matchesGlob(pattern, value))))
      return shown(name)
  }
  // Many providers let a person enter any address.
  if (rule.dashboard !== undefined && 'email' in rule.claims && !hasVerifiedEmail(claims))
    return shown('email_verified')
  return isPrivateGoogleAccount(rule, claims)
    ? `${shown('hd')}, as in a private Google account`
    : undefined
}

/**
 * A private Google account can have a company's address, which stays verified after its holder has left. Only `hd` shows
 * that the company manages the account. An address that the rule spells out is admitted all the same.
 */
function isPrivateGoogleAccount(
  { issuer, claims: { email: patterns } }: OidcRule,
  claims: Claims,
): boolean {
  if (patterns === undefined || !isSameIssuer(issuer, GOOGLE_ISSUER)) return false
  const [email = ''] = textsOf(claims['email'])
  return (
    !patterns.includes(email) && !GOOGLE_ADDRESS.test(email) && textsOf(claims['hd']).join() === ''
  )
}

export interface OidcRights {
  /** Name of the first rule that grants write access, or else of the first matching rule. */
  readonly rule: string
  readonly read: string[]
  readonly write: string[]
  readonly maySubmit: boolean
  /** Whether any matching rule, even an expired one, requires jobs to run in a VM. */
  readonly requiresVm: boolean
  /** Earliest expiry among the rules in effect. */
  readonly notAfterWallMs: number
}

/** Returns the combined rights of the matching rules, or undefined if all have expired for this token. */
export function rightsOf(
  matching: readonly OidcRule[],
  times: {
    readonly issuedWallMs: number
    readonly expiresWallMs: number
    readonly firstSeenWallMs: number
    readonly nowWallMs: number
  },
): OidcRights | undefined {
  const endOf = ({ validMs, ageMsMax = Infinity }: OidcRule): number =>
    Math.min(
      Math.max(times.expiresWallMs, times.firstSeenWallMs + validMs),
      times.issuedWallMs + ageMsMax,
    )
  const rules = matching.filter((rule) => times.nowWallMs <= endOf(rule))
  // The right to supply is looked up by the rule in the user's name.
  const named =
    rules.find(({ maySupply }) => maySupply) ??
    rules.find(({ write }) => write.length > 0) ??
    rules[0]
  if (named === undefined) return undefined
  return {
    rule: named.name,
    read: [...new Set(rules.flatMap(({ read, write }) => [...read, ...write]))],
    write: [...new Set(rules.flatMap(({ write }) => write))],
    maySubmit: rules.some(({ maySubmit }) => maySubmit),
    requiresVm: matching.some(({ requiresVm }) => requiresVm),
    notAfterWallMs: Math.min(...rules.map(endOf)),
  }
}

/** Adds the UserInfo claims to those of the ID token. `email_verified` counts only for the address that it came with. */
export function mergeClaims(idToken: Claims, userInfo: Claims): Claims {
  const merged = { ...userInfo, ...idToken }
  const source = [idToken, userInfo].find(
    (one) => one['email'] === merged['email'] && 'email_verified' in one,
  )
  return { ...merged, email_verified: source?.['email_verified'] }
}

/** Returns a person's verified address, or else their subject, as one segment of a user name. */
export function personOf(claims: Claims): string {
  const [email] = hasVerifiedEmail(claims) ? textsOf(claims['email']) : []
  const name = email ?? `sub:${String(claims['sub'])}`
  const safe = name.replaceAll(/[^\w@.+:|-]/g, '_').slice(0, PERSON_CHARS_MAX)
  // The hash keeps different people apart whose names were changed to the same text.
  return safe === name ? name : `${safe}~${sha256(name).slice(0, 24)}`
}

/** Returns the matching rule that gives a person the most access to the dashboard. Throws MESH0603 if none gives any. */
export function dashboardAccessOf(
  rules: readonly OidcRule[],
  claims: Claims,
): { readonly rule: OidcRule; readonly roles: readonly Role[]; readonly requiresVm: boolean } {
  const matching = rules.filter((rule) => claimMismatchOf(rule, claims) === undefined)
  const requiresVm = matching.some((rule) => rule.requiresVm)
  for (const access of DASHBOARD_ACCESS.toReversed()) {
    const rule = matching.find(({ dashboard }) => dashboard === access)
    if (rule !== undefined) return { rule, roles: access === 'builds' ? [] : [access], requiresVm }
  }
  const mismatches = rules.flatMap((rule) => (rule.dashboard ? claimMismatchOf(rule, claims) : []))
  const reasons = [...new Set(mismatches)].join(', ') || 'no rule sets dashboard'
  throw new MeshError(
    'MESH0603',
    `no rule admits ${personOf(claims)}: ${truncateText(reasons, REASONS_CHARS_MAX)}`,
    {
      hints: ['ask an operator for a rule in [[trust.oidc]]'],
    },
  )
}
