/** The section `[ha]` of the configuration: several roots that share their state in etcd. */
import * as z from 'zod'
import { parseDuration } from '../../base/units.ts'
import { ETCD_URLS_MAX } from '../../wire/trust/roots.ts'
import { isOrigin } from './config-values.ts'
import { Path, Switch } from './setting-schemas.ts'
import { fieldsOf, setting, type FieldsOf } from './setting.ts'

export const ETCD_PREFIX_DEFAULT = '/mesh'
const ETCD_PORT = 2379

const withScheme = (text: string, scheme = 'http'): string =>
  text.includes('://') ? text : `${scheme}://${text}`
const etcdLeaseSecondsOf = (text: string): number => Math.ceil((parseDuration(text) ?? 0) / 1000)

export const HaSettings = z.strictObject({
  etcd: setting({
    flag: '--etcd URL',
    env: 'MESH_ETCD',
    schema: z
      .array(
        z
          .string()
          .max(512)
          .refine(
            (text) => isOrigin(withScheme(text)),
            'expected a URL such as "https://etcd-1.lan:2379"',
          ),
      )
      .max(ETCD_URLS_MAX)
      .default([]),
    help: 'member of the etcd that keeps the state of the roots',
    meaning: 'members of the etcd in which [several roots](roots.md) keep their state',
  }),
  prefix: setting({
    flag: '--etcd-prefix PREFIX',
    env: 'MESH_ETCD_PREFIX',
    schema: z
      .string()
      .regex(/^[!-~]{0,255}[!-.0-~]\/?$/, 'expected a prefix of printable ASCII such as "/mesh"')
      .optional(),
    help: `prefix of the keys in etcd (default: ${ETCD_PREFIX_DEFAULT})`,
    meaning: 'prefix of their keys',
    defaultText: `\`${ETCD_PREFIX_DEFAULT}\``,
    toConfig: (prefix) => ({ prefix: prefix?.replace(/\/$/, '') }),
  }),
  ca: setting({
    flag: '--etcd-ca FILE',
    env: 'MESH_ETCD_CA',
    schema: Path.optional(),
    help: "CA of etcd's certificates (PEM)",
    defaultText: "the machine's",
  }),
  cert: setting({
    flag: '--etcd-cert FILE',
    env: 'MESH_ETCD_CERT',
    schema: Path.optional(),
    help: 'client certificate for etcd (PEM)',
  }),
  key: setting({
    flag: '--etcd-key FILE',
    env: 'MESH_ETCD_KEY',
    schema: Path.optional(),
    help: 'private key of that certificate (PEM)',
  }),
  user: setting({
    flag: '--etcd-user NAME',
    env: 'MESH_ETCD_USER',
    schema: z.string().min(1).max(256).optional(),
    help: 'user name at etcd',
  }),
  'password-file': setting({
    flag: '--etcd-password-file FILE',
    env: 'MESH_ETCD_PASSWORD_FILE',
    schema: Path.optional(),
    help: "file with that user's password",
  }),
  lease: setting({
    flag: '--etcd-lease TIME',
    env: 'MESH_ETCD_LEASE',
    schema: z
      .string()
      .max(64)
      .refine(
        (text) => etcdLeaseSecondsOf(text) >= 2 && etcdLeaseSecondsOf(text) <= 300,
        'expected a duration from 2s to 5m',
      )
      .default('4s'),
    help: 'silence after which a leader is replaced',
    toConfig: (text) => ({ etcdLeaseSeconds: etcdLeaseSecondsOf(text) }),
  }),
  compact: setting({
    flag: '--etcd-compact',
    env: 'MESH_ETCD_COMPACT',
    schema: Switch.default(true),
    help: "compact etcd's history each minute",
    toConfig: (compactsHistory) => ({ compactsHistory }),
  }),
  address: setting({
    flag: '--root-address HOST',
    env: 'MESH_ROOT_ADDRESS',
    schema: z
      .string()
      .regex(/^[\w.:-]{1,255}$/, 'expected a host name or an IP address, without a port')
      .refine(
        (text) => text.split(':').length !== 2,
        'expected a host name or an IP address, without a port',
      )
      .optional(),
    help: 'host at which members find this root',
    defaultText: "the machine's first",
    toConfig: (address) => ({ address }),
  }),
  'root-key-file': setting({
    flag: '--root-key-file FILE',
    env: 'MESH_ROOT_KEY_FILE',
    schema: Path.optional(),
    help: 'secret from which new roots derive one key',
    meaning: 'a secret of 32 characters or more, from which new roots derive one key',
    toConfig: (keyFile) => ({ keyFile }),
  }),
})

/** Credentials for etcd. All fields except `user` are file paths. */
export interface EtcdCredentials {
  readonly ca?: string | undefined
  readonly cert?: string | undefined
  readonly key?: string | undefined
  readonly user?: string | undefined
  readonly passwordFile?: string | undefined
}

export interface HaConfig extends FieldsOf<typeof HaSettings> {
  /** Origins of the etcd members. If these or the prefix are unset, the values from the previous start apply. */
  readonly urls: readonly string[]
  readonly access: EtcdCredentials
}

export function haConfigOf(settings: z.infer<typeof HaSettings>): HaConfig {
  const { etcd, ca, cert, key, user } = settings
  const originOf = (text: string): string => {
    const hasPort = text.includes('://') || /:\d+$/.test(text)
    return new URL(
      withScheme(hasPort ? text : `${text}:${ETCD_PORT}`, (ca ?? cert) ? 'https' : 'http'),
    ).origin
  }
  return {
    ...fieldsOf(HaSettings, settings),
    urls: etcd.map(originOf),
    access: { ca, cert, key, user, passwordFile: settings['password-file'] },
  }
}
