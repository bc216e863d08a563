/**
 * Resolves the daemon's startup configuration from flags, environment and a TOML file.
 *
 * Precedence: flag > environment > file > default. The source of each value is recorded.
 */
import { resolve } from 'node:path'
import { MeshError } from '../../base/errors.ts'
import { expandHome } from '../../base/home-path.ts'
import { findBucketConfigError } from './bucket-settings.ts'
import type { CommandLine } from './command-line.ts'
import { readConfigFile } from './read-config-file.ts'
import type { ConfigIo, Env } from './config-io.ts'
import { configFileErrors, describeSettingIssue } from './config-problems.ts'
import { configOf, type Config } from './config.ts'
import { parseBoolean } from './config-values.ts'
import { findEndpointConfigError } from './endpoint-settings.ts'
import { applyMachineDefaults } from './machine-defaults.ts'
import { meshWideValuesOf } from './mesh-wide.ts'
import type { SettingSpec } from './setting.ts'
import { Settings, SETTINGS } from './settings.ts'

interface ShownSetting extends SettingSpec {
  /** The value in TOML syntax; undefined if unset. */
  readonly toml: string | undefined
  /** Where the value came from: `--flag`, `VARIABLE`, `FILE:LINE:COLUMN` or `default`. */
  readonly source: string
}

export interface ResolvedConfig {
  /** The resolved configuration; undefined if any setting is invalid. */
  readonly config: Config | undefined
  readonly settings: readonly ShownSetting[]
  readonly file: string | undefined
  readonly problems: readonly MeshError[]
}

/** Returns whether a setting such as `node.name` was set by a flag, a variable or the file. */
export const isExplicitlySet = (
  { settings }: Pick<ResolvedConfig, 'settings'>,
  name: string,
): boolean =>
  settings.some(({ section, key, source }) => `${section}.${key}` === name && source !== 'default')

/** Disables Zod's parser compilation, which takes longer than parsing the settings once. */
const ONCE = { jitless: true }

/** Resolves all settings and collects all problems. Throws MESH0201, or MESH0104 if the file cannot be read. */
export function resolveConfig({ flags }: CommandLine, env: Env, io: ConfigIo): ResolvedConfig {
  const file = readConfigFile(flags, env, io)
  const fromFile = Settings.safeParse(withLists(withHome(file?.value ?? {}, io.home)), ONCE)
  const problems =
    file === undefined || fromFile.success
      ? []
      : fromFile.error.issues.flatMap((issue) => configFileErrors(file, issue))

  const overrides = new Map<string, Override>()
  for (const spec of SETTINGS) {
    const override = overrideOf(spec, flags, env)
    if (override !== undefined)
      overrides.set(`${spec.section}.${spec.key}`, {
        ...override,
        value: withHome(override.value, io.home),
      })
  }
  // If the file is invalid, still validate flags and variables on top of the defaults.
  const base = fromFile.success ? fromFile.data : Settings.parse({})
  const parsed = Settings.safeParse(merge(base, overrides), ONCE)
  for (const issue of parsed.error?.issues ?? []) {
    const override = overrides.get(issue.path.slice(0, 2).join('.'))
    problems.push(
      new MeshError(
        'MESH0104',
        `${override?.source} ${override?.text}: ${describeSettingIssue(issue)}`,
      ),
    )
  }
  const found = { file: file?.path, problems, settings: [] }
  if (!parsed.success || !fromFile.success) return { ...found, config: undefined }

  const misfit = findEndpointConfigError(parsed.data.endpoint, {
    hasHttp: parsed.data.http.listen !== 'none',
  })
  for (const problem of [misfit, findBucketConfigError(parsed.data.bucket, env)])
    if (problem !== undefined) problems.push(new MeshError('MESH0104', problem))

  const sourceOf = ({ section, key }: SettingSpec): string =>
    overrides.get(`${section}.${key}`)?.source ?? file?.whereOf([section, key]) ?? 'default'
  const isGiven = (section: string, key: string): boolean =>
    overrides.has(`${section}.${key}`) ||
    Object.hasOwn(Object(Reflect.get(Object(file?.value), section)), key)
  const isDataFromFile = !overrides.has('node.data') && file !== undefined
  const resolved = applyMachineDefaults(parsed.data, env, io, {
    // A path in the configuration file is relative to that file.
    dataBase: isDataFromFile ? resolve(io.cwd, file.path, '..') : io.cwd,
  })
  return {
    ...found,
    config:
      problems.length === 0
        ? { ...configOf(resolved, env, io), meshWide: meshWideValuesOf(resolved, isGiven) }
        : undefined,
    settings: SETTINGS.map((spec) => ({
      ...spec,
      toml: tomlOf(Reflect.get(Reflect.get(resolved, spec.section), spec.key)),
      source: sourceOf(spec),
    })),
  }
}

/** Wraps a single string in a list wherever the setting expects a list. */
function withLists(value: unknown): unknown {
  if (typeof value !== 'object' || value === null) return value
  return Object.fromEntries(
    Object.entries(value).map(([section, table]: [string, unknown]) => [
      section,
      typeof table !== 'object' || table === null || Array.isArray(table)
        ? table
        : Object.fromEntries(
            Object.entries(table).map(([key, one]: [string, unknown]) => [
              key,
              typeof one === 'string' && isListed(section, key) ? [one] : one,
            ]),
          ),
    ]),
  )
}

const isListed = (section: string, key: string): boolean =>
  SETTINGS.some((spec) => spec.section === section && spec.key === key && spec.isList)

/** Expands a leading `~` in all strings. This is safe because only paths can start with it. */
function withHome(value: unknown, home: string): unknown {
  if (typeof value === 'string') return expandHome(value, home)
  if (Array.isArray(value)) return value.map((item) => withHome(item, home))
  if (typeof value !== 'object' || value === null || value instanceof Date) return value
  return Object.fromEntries(
    Object.entries(value).map(([key, below]) => [key, withHome(below, home)]),
  )
}

interface Override {
  /** Origin of the override: a `--flag` or an environment variable's name. */
  readonly source: string
  readonly text: string
  readonly value: unknown
}

function overrideOf(
  { flag, env: variable, isList, isSwitch, takesNumber }: SettingSpec,
  flags: CommandLine['flags'],
  env: Env,
): Override | undefined {
  const given = flags.get(flag)
  // Strip the carriage return left by an environment file with Windows line endings.
  const fromEnv = env[variable]?.replace(/\r$/, '')
  const texts = given ?? (fromEnv ? [fromEnv] : undefined)
  const last = texts?.at(-1)
  if (texts === undefined || last === undefined) return undefined
  const source = given === undefined ? variable : `--${flag}`
  if (isList) {
    const value = texts.flatMap((text) => text.split(',')).map((text) => text.trim())
    return { source, text: JSON.stringify(texts.join(',')), value }
  }
  const isNumber = takesNumber && /^\d{1,9}$/.test(last)
  const truth = isSwitch ? parseBoolean(last) : undefined
  return { source, text: JSON.stringify(last), value: isNumber ? Number(last) : (truth ?? last) }
}

/** Applies the overrides. The result must be validated again. */
function merge(settings: Settings, overrides: ReadonlyMap<string, Override>): unknown {
  const merged: Record<string, Record<string, unknown>> = {}
  for (const [section, values] of Object.entries(settings)) merged[section] = { ...values }
  for (const { section, key } of SETTINGS) {
    const override = overrides.get(`${section}.${key}`)
    if (override !== undefined) merged[section] = { ...merged[section], [key]: override.value }
  }
  return merged
}

/** Formats a value as TOML, relying on JSON strings and numbers being valid TOML. */
export function tomlOf(value: unknown): string | undefined {
  return value === undefined
    ? undefined
    : Array.isArray(value)
      ? `[${value.map((item) => JSON.stringify(item)).join(', ')}]`
      : JSON.stringify(value)
}
