/** The root's `[[trust.oidc]]` tables: which OIDC tokens of CI jobs and people are accepted, and with what permissions. */
import * as z from 'zod'
import { parseDuration } from '../../base/units.ts'
import { CacheName, CACHES_MAX, WriterName } from '../../wire/caches/caches.ts'
import { isHttpUrl, isLoopback } from './config-values.ts'
import { missingOidcClaimOf } from './public-issuers.ts'

const RULES_MAX = 256
const PATTERNS_MAX = 64
export const OIDC_VALIDITY_MS_MAX = 24 * 3600_000
/** The levels of access to the dashboard, from the least to the most. */
export const DASHBOARD_ACCESS = ['builds', 'client', 'operator'] as const
/** Claims that are the same for all accounts of a provider. */
const COMMON_CLAIMS: ReadonlySet<string> = new Set(['iss', 'aud', 'azp', 'email_verified'])

/** Requires HTTPS except on loopback, since the issuer's server determines which tokens are trusted. */
export function isIssuerUrl(text: string): boolean {
  if (!isHttpUrl(text)) return false
  const { protocol, hostname } = new URL(text)
  return protocol === 'https:' || isLoopback(hostname.replace(/^\[|\]$/g, ''))
}

const Pattern = z.union([z.string().min(1).max(512), z.number(), z.boolean()])
const Caches = z.union([CacheName, z.array(CacheName).max(CACHES_MAX)]).default([])

const Rule = z.strictObject({
  name: WriterName.describe('name of the rule; its tokens appear as oidc:NAME/SUBJECT'),
  issuer: z
    .string()
    .max(512)
    .refine(isIssuerUrl, 'expected an https URL such as "https://gitlab.com"')
    .describe('the claim iss; the keys come from its discovery document'),
  audience: z.string().min(1).max(512).describe('the claim aud'),
  claims: z
    .record(z.string().max(256), z.union([Pattern, z.array(Pattern).min(1).max(PATTERNS_MAX)]))
    // Require a specific claim: all repositories of a CI service share an issuer, and any job can pick its audience.
    .refine(
      (claims) =>
        Object.values(claims).some((patterns) =>
          [patterns].flat().every((one) => /[^*?]/.test(String(one))),
        ),
      'expected a claim that only your jobs have, such as { repository_id = "123456" }',
    )
    .describe('claims that must all match; each is a value or a list, with * for any text'),
  read: Caches.describe('caches that the token may read'),
  write: Caches.describe('caches that it may read and write'),
  submit: z
    .boolean('expected true or false')
    .default(false)
    .describe('allow remote execution and the Nix cache, as the role client does'),
  supply: z
    .boolean('expected true or false')
    .optional()
    .describe('with submit: allow it to supply store paths of Nix and Guix without a proof'),
  dashboard: z
    .enum(DASHBOARD_ACCESS, 'expected "builds", "client" or "operator"')
    .optional()
    .describe('lets people log in: builds only reads builds; client and operator add that role'),
  isolation: z
    .literal('vm', 'expected "vm"')
    .optional()
    .describe('vm: the jobs of the token run only in virtual machines'),
  'valid-for': z
    .string()
    .max(64)
    .refine(
      (text) => (parseDuration(text) ?? Infinity) <= OIDC_VALIDITY_MS_MAX,
      'expected a duration up to 24h such as "6h"',
    )
    .default('6h')
    .describe('how long a token counts after its first use, even if it expires earlier'),
  'max-age': z
    .string()
    .max(64)
    .refine((text) => parseDuration(text) !== undefined, 'expected a duration such as "2h"')
    .optional()
    .describe('how long a token counts at most after it was issued, even if it expires later'),
})

const patternsOf = (claims: z.infer<typeof Rule>['claims']): OidcRule['claims'] =>
  Object.fromEntries(
    Object.entries(claims).map(([claim, patterns]) => [claim, [patterns].flat().map(String)]),
  )

/** Schema that rejects a rule which grants permissions to every repository of a public CI service, or to every account. */
const ClosedRule = Rule.superRefine(({ name, issuer, claims, read, write, submit }, context) => {
  const claim = missingOidcClaimOf(issuer, patternsOf(claims))
  if (claim === undefined || (!submit && read.length + write.length === 0)) return
  context.addIssue({
    code: 'custom',
    path: ['claims'],
    message: `the rule ${name} admits any repository at ${issuer}; add the ${claim} of yours`,
  })
}).refine(
  ({ dashboard, claims }) =>
    dashboard === undefined ||
    Object.entries(patternsOf(claims)).some(
      ([claim, patterns]) =>
        !COMMON_CLAIMS.has(claim) && patterns.every((one) => /[^*?@.]/.test(one)),
    ),
  {
    path: ['claims'],
    error:
      'the rule admits every account of the provider; add a claim such as { email = "*@example.com" }',
  },
)

export const OidcSettings = z
  .array(ClosedRule)
  .max(RULES_MAX)
  .refine(
    (rules) => new Set(rules.map(({ name }) => name)).size === rules.length,
    'two rules have one name',
  )
  .default([])
  .describe('rights of OIDC tokens from CI systems; a token gets those of all rules that match')

export interface OidcRule {
  readonly name: string
  readonly issuer: string
  readonly audience: string
  /** For each claim, the patterns of which one has to match. */
  readonly claims: Readonly<Record<string, readonly string[]>>
  readonly read: readonly string[]
  readonly write: readonly string[]
  readonly maySubmit: boolean
  readonly maySupply?: true
  readonly dashboard?: (typeof DASHBOARD_ACCESS)[number]
  readonly requiresVm: boolean
  readonly validMs: number
  readonly ageMsMax?: number | undefined
}

export const oidcRulesOf = (rules: z.infer<typeof OidcSettings>): OidcRule[] =>
  rules.map(
    ({
      name,
      issuer,
      audience,
      claims,
      read,
      write,
      submit,
      supply,
      'valid-for': validFor,
      'max-age': maxAge,
      isolation,
      dashboard,
    }) => ({
      requiresVm: isolation === 'vm',
      name,
      issuer,
      audience,
      maySubmit: submit,
      ...(submit && supply === true && { maySupply: true }),
      validMs: parseDuration(validFor) ?? 0,
      claims: patternsOf(claims),
      ...(maxAge !== undefined && { ageMsMax: parseDuration(maxAge) ?? 0 }),
      ...(dashboard !== undefined && { dashboard }),
      read: [read].flat(),
      write: [write].flat(),
    }),
  )
