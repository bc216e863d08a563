/** Works out the unit that `install-service` and `join --service` install, from their flags and the installed unit. */
import { realpath } from 'node:fs/promises'
import { basename, dirname, join, resolve } from 'node:path'
import { MeshError } from '../../../base/errors.ts'
import { expandHome } from '../../../base/home-path.ts'
import { readCommandLine, type CommandLine } from '../../config/command-line.ts'
import type { ConfigIo } from '../../config/config-io.ts'
import { resolveConfig } from '../../config/resolve-config.ts'
import { SETTINGS } from '../../config/settings.ts'
import { hasUrlCredentials } from '../../config/url-credentials.ts'
import { hasJoined, MissingMembershipError } from '../join/has-joined.ts'
import {
  readInstalledService,
  type InstalledService,
  type ServiceOwner,
} from './installed-service.ts'
import { mergeFlags } from './service-settings.ts'
import type { ServiceOptions } from './service-unit.ts'
import { expandWords } from './unit-words.ts'

export type UnitOptions = Pick<
  ServiceOptions,
  'config' | 'flags' | 'kept' | 'data' | 'realData' | 'isJoined' | 'hasTokenFile' | 'hasSocketGroup'
>

export interface ServicePlan {
  readonly options: UnitOptions
  /** The whole command line of the service. */
  readonly line: CommandLine
  /** What changes and stays; empty if no unit is installed. */
  readonly report: readonly string[]
  readonly installed: InstalledService
}

/** Placeholders of settings whose values are paths. */
const PATHS = ['DIR', 'FILE', 'PATH']

/** Converts flags to unit options, making paths absolute. Throws MESH0604 if a flag contains a password. */
export function unitOptionsOf(
  { flags }: CommandLine,
  { cwd, home }: Pick<ConfigIo, 'cwd' | 'home'>,
): { readonly config: string | undefined; readonly flags: readonly string[] } {
  const absolute = (path: string): string => resolve(cwd, expandHome(path, home))
  const config = flags.get('config')?.at(-1)
  refuseLogins(flags)
  return {
    config: config === undefined ? undefined : absolute(config),
    flags: SETTINGS.flatMap(({ flag, value }) =>
      (flags.get(flag) ?? []).map(
        (text) => `--${flag}=${PATHS.includes(value) ? absolute(text) : text}`,
      ),
    ),
  }
}

/** Rejects flags with credentials, since systemd and the process list show the command line to every user. */
function refuseLogins(flags: CommandLine['flags']): void {
  const setting = SETTINGS.find(({ flag }) => flags.get(flag)?.some(hasUrlCredentials))
  if (setting === undefined) return
  const { flag, section, key } = setting
  throw new MeshError(
    'MESH0604',
    `--${flag} has a URL with a user or a password, and every user can read the flags of a service`,
    {
      hints: [
        `leave the flag out, and set ${section}.${key} in a configuration of mode 600`,
        `this writes one: mesh-node init --${flag} URL`,
      ],
    },
  )
}

/** Throws MESH0104 if the installed unit has a flag that this version cannot read, and like `unitOptionsOf`. */
export async function planService(
  owner: ServiceOwner,
  asked: CommandLine,
  unset: ReadonlySet<string> = new Set(),
): Promise<ServicePlan> {
  const { io } = owner
  const installed = await readInstalledService(owner)
  const { unit, override, env } = installed
  const { config, flags } = unitOptionsOf(asked, io)
  const named = Map.groupBy(flags, (word) => word.slice(2, word.indexOf('=')))
  if (config !== undefined) named.set('config', ['--config', config])
  const { kept, report } = mergeFlags(unit, named, unset)
  const given = [...named.values()].flat()
  const argv = [...expandWords(override === undefined ? kept : installed.words, io, env), ...given]
  const { MESH_SERVICE_GROUP: _, ...ownEnv } = env
  const started = override === undefined ? argv : undefined
  const data = dataOf(io, installed, started)
  return {
    options: {
      config,
      flags,
      kept: { words: kept, lines: unit.lines },
      data,
      realData: data === undefined ? undefined : await realPathOf(data),
      hasTokenFile: serviceSettingOf(io, installed, 'join-token-file', started) !== undefined,
      hasSocketGroup:
        serviceSettingOf(io, { ...installed, env: ownEnv }, 'socket-group', started) !== undefined,
    },
    line: readCommandLine(argv),
    installed,
    report: [
      ...(installed.hasUnit ? report : []),
      ...(override === undefined
        ? []
        : [`ignores the flags of its unit: ${override} has its command`]),
    ],
  }
}

/** The end of the path need not exist yet. */
const realPathOf = (path: string): Promise<string> =>
  realpath(path).catch(async () => join(await realPathOf(dirname(path)), basename(path)))

/**
 * Returns a setting as the service gets it, which is without the caller's variables. `argv` replaces the installed
 * arguments. Undefined if the configuration is wrong, or is not written yet.
 */
function serviceSettingOf(
  io: ConfigIo,
  { words, env }: InstalledService,
  key: string,
  argv: readonly string[] = expandWords(words, io, env),
): string | undefined {
  try {
    const line = readCommandLine(argv)
    // A script starts the node, with flags of its own.
    if (line.words.some((word) => word !== 'run')) return undefined
    const flags = new Map([...line.flags].filter(([name]) => name === key || name === 'config'))
    const { settings } = resolveConfig({ words: [], flags }, env, {
      ...io,
      cwd: io.isRoot ? '/' : io.home,
    })
    const toml = settings.find(({ flag }) => flag === key)?.toml
    return toml === undefined ? undefined : String(JSON.parse(toml))
  } catch (error) {
    if (error instanceof MeshError) return undefined
    throw error
  }
}

export function dataOf(
  io: ConfigIo,
  installed: InstalledService,
  argv?: readonly string[],
): string | undefined {
  const data = serviceSettingOf(io, installed, 'data', argv)
  // Only systemd knows the values of the other variables and specifiers.
  return data !== undefined && /%[a-zA-Z]|\$[{\w]/.test(data) ? undefined : data
}

/**
 * Returns whether the service is that of a member. Throws MESH0104 if it was, and would now start without its
 * membership. A unit of 0.6 does not say so, but its data directory does.
 */
export async function isMemberService(
  io: ConfigIo,
  { options: { data, hasTokenFile }, installed }: ServicePlan,
  unset: ReadonlySet<string>,
): Promise<boolean> {
  if (unset.has('joined')) return false
  if (data === undefined) return installed.unit.isJoined
  if (await hasJoined(data)) return true
  const before = dataOf(io, installed)
  const wasJoined = installed.unit.isJoined || (before !== undefined && (await hasJoined(before)))
  if (wasJoined && hasTokenFile !== true) throw new MissingMembershipError(data)
  return wasJoined
}

/** Returns whether the caller's service is that of a member, and has this data directory. */
export async function isDataOfMemberService(owner: ServiceOwner, data: string): Promise<boolean> {
  const installed = await readInstalledService(owner)
  const ofService = installed.unit.isJoined ? dataOf(owner.io, installed) : undefined
  return ofService !== undefined && (await realPathOf(ofService)) === (await realPathOf(data))
}
