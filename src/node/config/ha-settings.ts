/** The section `[ha]` of the configuration: several roots that share their state in etcd. */
import * as z from 'zod'
import { parseDuration } from '../../base/units.ts'
import { ETCD_URLS_MAX } from '../../wire/trust/roots.ts'
import { isOrigin, isPath, PATH_FORMAT_HINT } from './config-values.ts'

export const ETCD_PREFIX_DEFAULT = '/mesh'
const ETCD_PORT = 2379

const File = z
  .string(`expected ${PATH_FORMAT_HINT}`)
  .max(4096)
  .refine(isPath, `expected ${PATH_FORMAT_HINT}`)
  .optional()
const withScheme = (text: string, scheme = 'http'): string =>
  text.includes('://') ? text : `${scheme}://${text}`
const leaseSecondsOf = (text: string): number => Math.ceil((parseDuration(text) ?? 0) / 1000)

export const HaSettings = z.strictObject({
  etcd: z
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
    .default([])
    .describe('member of the etcd that keeps the state of the roots'),
  prefix: z
    .string()
    .regex(/^[!-~]{0,255}[!-.0-~]\/?$/, 'expected a prefix of printable ASCII such as "/mesh"')
    .optional()
    .describe(`prefix of the keys in etcd (default: ${ETCD_PREFIX_DEFAULT})`),
  ca: File.describe("CA of etcd's certificates (PEM)"),
  cert: File.describe('client certificate for etcd (PEM)'),
  key: File.describe('private key of that certificate (PEM)'),
  user: z.string().min(1).max(256).optional().describe('user name at etcd'),
  'password-file': File.describe("file with that user's password"),
  lease: z
    .string()
    .max(64)
    .refine(
      (text) => leaseSecondsOf(text) >= 2 && leaseSecondsOf(text) <= 300,
      'expected a duration from 2s to 5m',
    )
    .default('4s')
    .describe('silence after which a leader is replaced'),
  compact: z
    .boolean('expected true or false')
    .default(true)
    .describe("compact etcd's history each minute"),
  address: z
    .string()
    .regex(/^[\w.:-]{1,255}$/, 'expected a host name or an IP address, without a port')
    .refine(
      (text) => text.split(':').length !== 2,
      'expected a host name or an IP address, without a port',
    )
    .optional()
    .describe('host at which members find this root'),
  'root-key-file': File.describe('secret from which new roots derive one key'),
})

/** Credentials for etcd. All fields except `user` are file paths. */
export interface EtcdCredentials {
  readonly ca?: string | undefined
  readonly cert?: string | undefined
  readonly key?: string | undefined
  readonly user?: string | undefined
  readonly passwordFile?: string | undefined
}

export interface HaConfig {
  /** Origins of the etcd members. If these or the prefix are unset, the values from the previous start apply. */
  readonly urls: readonly string[]
  readonly prefix: string | undefined
  readonly access: EtcdCredentials
  readonly leaseSeconds: number
  readonly compactsHistory: boolean
  readonly address: string | undefined
  readonly keyFile: string | undefined
}

export function haConfigOf(settings: z.infer<typeof HaSettings>): HaConfig {
  const { etcd, prefix, ca, cert, key, user, lease, compact, address } = settings
  const originOf = (text: string): string => {
    const hasPort = text.includes('://') || /:\d+$/.test(text)
    return new URL(
      withScheme(hasPort ? text : `${text}:${ETCD_PORT}`, (ca ?? cert) ? 'https' : 'http'),
    ).origin
  }
  return {
    urls: etcd.map(originOf),
    prefix: prefix?.replace(/\/$/, ''),
    access: { ca, cert, key, user, passwordFile: settings['password-file'] },
    leaseSeconds: leaseSecondsOf(lease),
    compactsHistory: compact,
    address,
    keyFile: settings['root-key-file'],
  }
}
