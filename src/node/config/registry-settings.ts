/** The section `[registries]` of the configuration: where the root pulls images from, and with which logins. */
import * as z from 'zod'
import { parseDuration } from '../../base/units.ts'
import { CredentialName } from '../../wire/core/names.ts'
import { isOrigin } from './config-values.ts'
import { checked, written } from './setting-schemas.ts'
import { fieldsOf, setting, type FieldsOf } from './setting.ts'

const REGISTRIES_MAX = 64
const REFRESH_MS_MIN = 1_000
const REFRESH_MS_MAX = 30 * 24 * 3600 * 1000

/** Matches a registry host, optionally followed by a repository path prefix. */
const PREFIX =
  /^(?=[^/]*[.:]|localhost(?:\/|$))[a-z0-9][a-z0-9.-]*(?::\d{1,5})?(?:\/[a-z0-9][a-z0-9_.-]*)*$/

const listOf = (isRight: (text: string) => boolean, form: string) =>
  z.array(written(isRight, form, 512)).max(REGISTRIES_MAX)

const withScheme = (text: string): string => (text.includes('://') ? text : `https://${text}`)

function loginOf(text: string): { readonly prefix: string; readonly secret: string } | undefined {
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
  allow: setting({
    flag: '--registry HOST[/PATH]',
    env: 'MESH_REGISTRY',
    schema: listOf(
      (text) => text === 'any' || text === 'none' || PREFIX.test(text),
      '"any", "none", or HOST[/PATH] such as "ghcr.io/acme" or "docker.io/library"',
    )
      .refine(
        (list) => list.length <= 1 || !(list.includes('any') || list.includes('none')),
        '"any" and "none" stand alone',
      )
      .default(['any']),
    help: 'registry that images may be pulled from, or any, or none',
    meaning:
      'on a root: the [registries](registries.md#settings-of-the-root) that images may be pulled from, or `any`, or `none`',
    isLive: true,
    toConfig: (prefixes) => ({
      /** `HOST/REPOSITORY` prefixes from which images may be pulled. */
      allow: prefixes.includes('any')
        ? ('any' as const)
        : prefixes.filter((text) => text !== 'none'),
    }),
  }),
  internal: setting({
    flag: '--registry-internal HOST',
    env: 'MESH_REGISTRY_INTERNAL',
    schema: listOf(
      (text) => isOrigin(withScheme(text)) && !text.includes('*'),
      'HOST[:PORT] such as "registry.lan:5000", or "http://registry.lan:5000" for one without TLS',
    ).default([]),
    help: 'registry that may have a private address',
    meaning:
      'on a root: registries and their servers that may have private addresses; with `http://` for one without TLS',
    isLive: true,
    toConfig: (hosts) => ({ internal: hosts.map((text) => new URL(withScheme(text)).origin) }),
  }),
  secrets: setting({
    flag: '--registry-secret HOST=NAME',
    env: 'MESH_REGISTRY_SECRET',
    schema: listOf(
      (text) => loginOf(text) !== undefined,
      'HOST[/PATH]=SECRET such as "ghcr.io/acme=ghcr", with the name of a secret of the mesh',
    ).default([]),
    help: 'secret that holds USER:PASSWORD for a registry',
    meaning: 'on a root: the secret that holds `USER:PASSWORD` for a host, or for a path at a host',
    isLive: true,
    toConfig: (pairs) => ({
      /** Names of the secrets with registry credentials, longest prefix first. */
      logins: pairs
        .flatMap((text) => loginOf(text) ?? [])
        .toSorted((a, b) => b.prefix.length - a.prefix.length),
    }),
  }),
  refresh: setting({
    flag: '--registry-refresh TIME',
    env: 'MESH_REGISTRY_REFRESH',
    schema: z
      .string()
      .max(64)
      .refine(isRefresh, 'expected a duration from 1s to 30d such as "5m"')
      .default('5m'),
    help: 'time after which a tag is resolved again',
    meaning: 'on a root: how long a tag is used before the registry is asked again',
    isLive: true,
    toConfig: (text) => ({ refreshMs: checked(parseDuration(text)) }),
  }),
})

export type RegistryConfig = FieldsOf<typeof RegistrySettings>

export const registryConfigOf = (settings: z.infer<typeof RegistrySettings>): RegistryConfig =>
  fieldsOf(RegistrySettings, settings)
