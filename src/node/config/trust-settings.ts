/** The `[trust]` configuration section: the policy that the root publishes to all members. */
import * as z from 'zod'
import { parseDuration } from '../../base/units.ts'
import { VERIFICATION_BUILDS_MAX } from '../../wire/jobs/derivation.ts'
import { Tag, TAGS_MAX } from '../../wire/trust/certificate.ts'
import {
  MemberPattern,
  VM_POLICY_MEMBERS_MAX,
  type Policy,
  type VmPolicy,
} from '../../wire/trust/trust-fact.ts'
import { LoginSettings, type LoginProvider } from './login-settings.ts'
import { oidcRulesOf, OidcSettings, type OidcRule } from './oidc-settings.ts'

const CERTIFICATE_MS_MIN = 60_000
const CERTIFICATE_MS_MAX = 3650 * 24 * 3600 * 1000

const isLife = (text: string): boolean => {
  const ms = parseDuration(text)
  return ms !== undefined && ms >= CERTIFICATE_MS_MIN && ms <= CERTIFICATE_MS_MAX
}

export const TrustSettings = z.strictObject({
  builders: z
    .array(Tag)
    .max(TAGS_MAX)
    .default([])
    .describe('accept results only from workers with one of these tags'),
  'cache-tags': z
    .array(Tag)
    .max(TAGS_MAX)
    .default([])
    .describe('keep caches only on nodes with one of these tags'),
  'vm-members': z
    .array(MemberPattern)
    .max(VM_POLICY_MEMBERS_MAX)
    .default([])
    .describe('run the jobs of this member only in VMs; * is any text'),
  'vm-tags': z
    .array(Tag)
    .max(TAGS_MAX)
    .default([])
    .describe('run the jobs of members with this tag only in VMs'),
  agree: z
    .int({ error: `expected a whole number from 1 to ${VERIFICATION_BUILDS_MAX}` })
    .min(1)
    .max(VERIFICATION_BUILDS_MAX)
    .default(1)
    .describe('accept a result only when N workers agree on it'),
  'open-logs': z
    .boolean('expected true or false')
    .default(false)
    .describe("let clients read each other's logs and outputs"),
  'certificate-life': z
    .string()
    .max(64)
    .refine(isLife, 'expected a duration from 1m to 3650d such as "30d"')
    .default('30d')
    .describe('certificate validity: how long a member may be offline'),
  oidc: OidcSettings,
  login: LoginSettings,
})
export type TrustSettings = z.infer<typeof TrustSettings>

export interface TrustConfig {
  readonly policy: Pick<Policy, 'builders' | 'agree' | 'openLogs'> & {
    readonly vm?: Pick<VmPolicy, 'members' | 'tags'>
  }
  readonly certificateMs: number
  /** Tags of which a store node needs at least one to hold caches. Empty allows all store nodes. */
  readonly cacheTags: readonly string[]
  readonly oidc: readonly OidcRule[]
  readonly login: readonly LoginProvider[]
}

export function trustConfigOf(settings: TrustSettings): TrustConfig {
  const certificateMs = parseDuration(settings['certificate-life'])
  if (certificateMs === undefined) throw new Error('the schema let a wrong duration pass')
  const { builders, agree, 'open-logs': openLogs } = settings
  const vm = { members: settings['vm-members'], tags: settings['vm-tags'] }
  return {
    policy: { builders: [...new Set(builders)].toSorted(), agree, openLogs, vm },
    certificateMs,
    cacheTags: settings['cache-tags'],
    oidc: oidcRulesOf(settings.oidc),
    login: settings.login,
  }
}
