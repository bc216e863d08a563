/** The section `[registries]` of the configuration: where the root pulls images from, and with which logins. */
import * as z from 'zod'
import { parseDuration } from '../../base/units.ts'
import { CredentialName } from '../../wire/core/names.ts'
import { isOrigin } from './config-values.ts'

const REGISTRIES_MAX = 64
const REFRESH_MS_MIN = 1_000
const REFRESH_MS_MAX = 30 * 24 * 3600 * 1000

/** Matches a registry host, optionally followed by a repository path prefix. */
const PREFIX =
  /^(?=[^/]*[.:]|localhost(?:\/|$))[a-z0-9][a-z0-9.-]*(?::\d{1,5})?(?:\/[a-z0-9][a-z0-9_.-]*)*$/

const listOf = (isRight: (text: string) => boolean, form: string) =>
  z
    .array(z.string(`expected ${form}`).max(512).refine(isRight, `expected ${form}`))
    .max(REGISTRIES_MAX)

const withScheme = (text: string): string => (text.includes('://') ? text : `https://${text}`)

function loginOf(text: string): RegistryConfig['logins'][number] | undefined {
  const [, prefix = '', secret = ''] = /^(.*)=(.*)$/.exec(text) ?? []
  return PREFIX.test(prefix) && CredentialName.safeParse(secret).success
    ? { prefix, secret }
    : undefined
}

const isRefresh = (text: string): boolean => {
  const ms = parseDuration(text) ?? 0
  return ms >= REFRESH_MS_MIN && ms <= REFRESH_MS_MAX
}

export const RegistrySettings = z.strictObject({
  allow: listOf(
    (text) => text === 'any' || text === 'none' || PREFIX.test(text),
    '"any", "none", or HOST[/PATH] such as "ghcr.io/acme" or "docker.io/library"',
  )
    .refine(
      (list) => list.length <= 1 || !(list.includes('any') || list.includes('none')),
      '"any" and "none" stand alone',
    )
    .default(['any'])
    .describe('registry that images may be pulled from, or any, or none'),
  internal: listOf(
    (text) => isOrigin(withScheme(text)) && !text.includes('*'),
    'HOST[:PORT] such as "registry.lan:5000", or "http://registry.lan:5000" for one without TLS',
  )
    .default([])
    .describe('registry that may have a private address'),
  secrets: listOf(
    (text) => loginOf(text) !== undefined,
    'HOST[/PATH]=SECRET such as "ghcr.io/acme=ghcr", with the name of a secret of the mesh',
  )
    .default([])
    .describe('secret that holds USER:PASSWORD for a registry'),
  refresh: z
    .string()
    .max(64)
    .refine(isRefresh, 'expected a duration from 1s to 30d such as "5m"')
    .default('5m')
    .describe('time after which a tag is resolved again'),
})

export interface RegistryConfig {
  /** `HOST/REPOSITORY` prefixes from which images may be pulled. */
  readonly allow: readonly string[] | 'any'
  /** Origins of the registries that may have private addresses. */
  readonly internal: readonly string[]
  /** Names of the secrets with registry credentials, longest prefix first. */
  readonly logins: readonly { readonly prefix: string; readonly secret: string }[]
  readonly refreshMs: number
}

export function registryConfigOf(settings: z.infer<typeof RegistrySettings>): RegistryConfig {
  const { allow, internal, secrets } = settings
  const refreshMs = parseDuration(settings.refresh)
  if (refreshMs === undefined) throw new Error('the schema let a wrong duration pass')
  return {
    allow: allow.includes('any') ? 'any' : allow.filter((text) => text !== 'none'),
    internal: internal.map((text) => new URL(withScheme(text)).origin),
    logins: secrets
      .flatMap((text) => loginOf(text) ?? [])
      .toSorted((a, b) => b.prefix.length - a.prefix.length),
    refreshMs,
  }
}
