/** The rights that the rules of `[[trust.oidc]]` give the holder of a verified token. Pure. */
import { matchesGlob } from '../../../base/glob.ts'
import type { OidcRule } from '../../config/oidc-settings.ts'

export type Claims = Readonly<Record<string, unknown>>

export const isSameIssuer = (a: string, b: string): boolean =>
  a.replace(/\/+$/, '') === b.replace(/\/+$/, '')

/** Returns a claim's values as strings. A claim may be a list, and GitLab encodes booleans as strings. */
const textsOf = (claim: unknown): string[] =>
  [claim]
    .flat()
    .flatMap((one) => (['string', 'number', 'boolean'].includes(typeof one) ? [String(one)] : []))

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
  return undefined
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
  const named = rules.find(({ write }) => write.length > 0) ?? rules[0]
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
