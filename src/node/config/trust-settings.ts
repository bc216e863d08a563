/** The `[trust]` configuration section: the policy that the root publishes to all members. */
import * as z from 'zod'
import { parseDuration } from '../../base/units.ts'
import { VERIFICATION_BUILDS_MAX } from '../../wire/jobs/derivation.ts'
import { EXPIRED_MEMBER_MS } from '../../wire/api/members.ts'
import { Tag, TAGS_MAX } from '../../wire/trust/certificate.ts'
import {
  MemberPattern,
  NO_SUPPLY_MEMBERS_MAX,
  VM_POLICY_MEMBERS_MAX,
  type Policy,
  type VmPolicy,
} from '../../wire/trust/trust-fact.ts'
import { LoginSettings, type LoginProvider } from './login-settings.ts'
import { oidcRulesOf, OidcSettings, type OidcRule } from './oidc-settings.ts'
import { checked, Switch } from './setting-schemas.ts'
import { fieldsOf, setting, type FieldsOf } from './setting.ts'

const CERTIFICATE_MS_MIN = 60_000
const CERTIFICATE_MS_MAX = 3650 * 24 * 3600 * 1000

const isLife = (text: string): boolean => {
  const ms = parseDuration(text)
  return ms !== undefined && ms >= CERTIFICATE_MS_MIN && ms <= CERTIFICATE_MS_MAX
}

const graceMsOf = (text: string): number | undefined => (text === 'none' ? 0 : parseDuration(text))

export const TrustSettings = z.strictObject({
  builders: setting({
    flag: '--builder-tag TAG',
    env: 'MESH_BUILDER_TAGS',
    schema: z.array(Tag).max(TAGS_MAX).default([]),
    help: 'accept results only from workers with one of these tags',
    meaning: 'on a root: only workers with one of these tags build',
    defaultText: 'none: all',
    isLive: true,
  }),
  'root-tags': setting({
    flag: '--root-tag TAG',
    env: 'MESH_ROOT_TAGS',
    schema: z.array(Tag).max(TAGS_MAX).default([]),
    help: "give the root's own worker this tag, and so its secrets",
    meaning:
      'on a root: the tags of its own worker, whose builds then get the [secrets](derivations.md#credentials) for those tags',
    isLive: true,
    toConfig: (rootTags) => ({ rootTags }),
  }),
  'vm-members': setting({
    flag: '--vm-member NAME',
    env: 'MESH_VM_MEMBERS',
    schema: z.array(MemberPattern).max(VM_POLICY_MEMBERS_MAX).default([]),
    help: 'run the jobs of this member only in VMs; * is any text',
    meaning:
      'on a root: the jobs of these members run [only in virtual machines](virtual-machines.md#requiring-them); `*` is any text',
    isLive: true,
  }),
  'vm-tags': setting({
    flag: '--vm-tag TAG',
    env: 'MESH_VM_TAGS',
    schema: z.array(Tag).max(TAGS_MAX).default([]),
    help: 'run the jobs of members with this tag only in VMs',
    meaning: 'on a root: the same for members with one of these tags',
    isLive: true,
  }),
  'no-supply': setting({
    flag: '--no-supply NAME',
    env: 'MESH_NO_SUPPLY',
    schema: z.array(MemberPattern).max(NO_SUPPLY_MEMBERS_MAX).default([]),
    help: 'this member may not supply store paths, even with a grant; * is any text',
    meaning:
      'on a root: these members may [not supply](nix-trust.md) store paths of Nix and Guix, even as operators or with a grant; `*` is any text',
    isLive: true,
  }),
  'cache-tags': setting({
    flag: '--cache-tag TAG',
    env: 'MESH_CACHE_TAGS',
    schema: z.array(Tag).max(TAGS_MAX).default([]),
    help: 'keep caches only on nodes with one of these tags',
    meaning:
      'on a root: only store nodes with one of these tags keep [named caches](caches.md#where-entries-are-stored)',
    defaultText: 'none: all',
    isLive: true,
    toConfig: (cacheTags) => ({ cacheTags }),
  }),
  agree: setting({
    flag: '--agree N',
    env: 'MESH_AGREE',
    schema: z
      .int({ error: `expected a whole number from 1 to ${VERIFICATION_BUILDS_MAX}` })
      .min(1)
      .max(VERIFICATION_BUILDS_MAX)
      .default(1),
    help: 'accept a result only when N workers agree on it',
    meaning: 'on a root: how many workers must produce the same result before it is used',
    isLive: true,
  }),
  'open-logs': setting({
    flag: '--open-logs',
    env: 'MESH_OPEN_LOGS',
    schema: Switch.default(false),
    help: "let clients read each other's logs and outputs",
    meaning: "on a root: clients may read each other's logs and outputs",
    isLive: true,
  }),
  'certificate-life': setting({
    flag: '--certificate-life TIME',
    env: 'MESH_CERTIFICATE_LIFE',
    schema: z
      .string()
      .max(64)
      .refine(isLife, 'expected a duration from 1m to 3650d such as "30d"')
      .default('30d'),
    help: 'lifetime of member certificates',
    meaning: 'on a root: lifetime of member certificates',
    toConfig: (text) => ({ certificateMs: checked(parseDuration(text)) }),
  }),
  'renewal-grace': setting({
    flag: '--renewal-grace TIME',
    env: 'MESH_RENEWAL_GRACE',
    schema: z
      .string()
      .max(64)
      .refine(
        (text) => (graceMsOf(text) ?? Infinity) <= EXPIRED_MEMBER_MS,
        'expected "none", or a duration up to 400d such as "90d"',
      )
      .default('400d'),
    help: 'renew certificates this long after their expiry, or none',
    meaning:
      'on a root: how long after its expiry a certificate [can be renewed](security.md#returning-after-an-absence), or `none`',
    isLive: true,
    toConfig: (text) => ({ renewalGraceMs: checked(graceMsOf(text)) }),
  }),
  oidc: OidcSettings,
  login: LoginSettings,
})
export type TrustSettings = z.infer<typeof TrustSettings>

export interface TrustConfig extends FieldsOf<typeof TrustSettings> {
  readonly policy: Pick<Policy, 'builders' | 'agree' | 'openLogs'> & {
    readonly vm?: Pick<VmPolicy, 'members' | 'tags'>
    readonly noSupply?: string[]
  }
  readonly oidc: readonly OidcRule[]
  readonly login: readonly LoginProvider[]
}

export function trustConfigOf(settings: TrustSettings): TrustConfig {
  const { builders, agree, 'open-logs': openLogs, 'no-supply': noSupply } = settings
  const vm = { members: settings['vm-members'], tags: settings['vm-tags'] }
  return {
    ...fieldsOf(TrustSettings, settings),
    policy: { builders: [...new Set(builders)].toSorted(), agree, openLogs, vm, noSupply },
    oidc: oidcRulesOf(settings.oidc),
    login: settings.login,
  }
}
