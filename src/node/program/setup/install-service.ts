/** `mesh-node install-service`: installs, enables and starts a systemd unit. `--print` only prints the unit. */
import { execFile } from 'node:child_process'
import { chmod, copyFile, mkdir, readFile, rename, rm, symlink, writeFile } from 'node:fs/promises'
import { dirname, join, resolve } from 'node:path'
import { promisify } from 'node:util'
import { EXIT, MeshError, messageOf } from '../../../base/errors.ts'
import { expandHome } from '../../../base/home-path.ts'
import { quoteIfNeeded } from '../../../base/quote.ts'
import type { CommandLine } from '../../config/command-line.ts'
import { hasUrlCredentials } from '../../config/url-credentials.ts'
import { resolveConfig } from '../../config/resolve-config.ts'
import { SETTINGS } from '../../config/settings.ts'
import { serviceUnit, type ServiceUnit } from './service-unit.ts'
import type { SetupArgs } from './setup-flags.ts'
import type { SetupProcessServices } from './setup-system.ts'

/** Path of this package's `bin/mesh-node`; the relative path works from both src/ and dist/. */
const PROGRAM = join(import.meta.dirname, '../../../../bin/mesh-node')
const NAMES = ['mesh', 'mesh-node', 'mesh-serve'] as const
const JOURNAL_MS = 10_000
/** Matches the trailing comment on one of a unit's setup commands. */
const REMARK = / #.*/

interface ServiceSystem extends Pick<SetupProcessServices, 'env' | 'err' | 'clock'> {
  readonly io: Pick<SetupProcessServices['io'], 'isRoot' | 'home'>
}

interface UnitOptions {
  readonly config: string | undefined
  /** Extra flags for the unit's command line. */
  readonly flags?: readonly string[]
}

/** Placeholders of settings whose values are paths. */
const PATHS = ['DIR', 'FILE', 'PATH']

/** Converts flags to unit options, making paths absolute. Throws MESH0604 if a flag contains a password. */
export function unitOptionsOf(
  { flags }: CommandLine,
  { cwd, home }: Pick<SetupProcessServices['io'], 'cwd' | 'home'>,
): Required<UnitOptions> {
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

export function systemdUnitFor(
  { io, env }: Pick<ServiceSystem, 'io' | 'env'>,
  options: UnitOptions,
): ServiceUnit {
  const { isRoot, home } = io
  const program = env['MESH_FILE'] === undefined ? PROGRAM : join(binOf(io), 'mesh-node')
  return serviceUnit({ program, isRoot, home, ...options })
}

export async function installService(
  { line, switches }: Pick<SetupArgs, 'line' | 'switches'>,
  system: SetupProcessServices,
): Promise<number> {
  const { io } = system
  const flags = new Map([...line.flags].filter(([name]) => name !== 'config'))
  // Validate only the flags, since the configuration file may be written later.
  const { problems } = resolveConfig({ words: [], flags }, {}, { ...io, readFile: () => undefined })
  if (problems[0] !== undefined) throw problems[0]
  const options = unitOptionsOf(line, io)
  if (!switches.has('print')) {
    const isAsBefore = options.config === undefined && options.flags?.length === 0
    return await startService(system, options, { isAsBefore })
  }
  const unit = systemdUnitFor(system, options)
  system.out(unit.text)
  system.err(
    [`# ${unit.path}`, ...unit.commands.map((command) => `# then: ${command}`), ''].join('\n'),
  )
  return EXIT.ok
}

/** Matches a unit's ExecStart line, capturing the command and its flags. */
const START = /^(ExecStart=(?:"(?:[^"\\]|\\.)*"|\S+) run)(.*)$/m

/** Returns the unit's text, keeping the flags of the installed unit if there is one. */
async function textAsBefore({ path, text }: ServiceUnit): Promise<string> {
  const before = await readFile(path, 'utf8').catch(() => '')
  const [, , told] = START.exec(before) ?? []
  return told === undefined ? text : text.replace(START, (_, start: string) => start + told)
}

/** Installs and starts the unit; `isAsBefore` keeps its flags on upgrade. Throws MESH0604 if systemd cannot start it. */
export async function startService(
  system: ServiceSystem,
  options: UnitOptions,
  { isAsBefore = false }: { readonly isAsBefore?: boolean } = {},
): Promise<number> {
  const { env, io, err } = system
  const file = env['MESH_FILE']
  const unit = systemdUnitFor(system, options)
  const run = (line: string): Promise<void> => runLine(line, env)
  const [reload = '', ...others] = unit.commands
  // Check that systemd is running before writing anything.
  await run(reload).catch((error: unknown) => {
    throw new MeshError('MESH0604', `systemd does not start anything here: ${messageOf(error)}`, {
      hints: [
        `start the node yourself: ${file === undefined ? '' : `sh ${quoteIfNeeded(file)} `}mesh-node`,
        'or see the unit: install-service --print',
      ],
      cause: error,
    })
  })
  if (file !== undefined) await placeFile(file, binOf(io))
  await writeUnit(unit, isAsBefore ? await textAsBefore(unit) : unit.text)
  // Members of this group may use the node's socket. Systems without groupadd manage groups elsewhere.
  if (io.isRoot) await run('groupadd --system --force mesh').catch(() => undefined)
  // Use restart instead of `--now`, since an older version may already be running.
  const now = others.flatMap((command) =>
    command.includes(' --now ')
      ? [command.replace(' --now ', ' '), command.replace('enable --now', 'restart')]
      : [command],
  )
  const journal = `journalctl ${io.isRoot ? '' : '--user '}-u mesh-node -n 50`
  const since = Math.floor(system.clock.wallMs() / 1000)
  for (const command of [reload, ...now])
    await run(command).catch(async (error: unknown) => {
      const isLinger = command.startsWith('loginctl ')
      if (isLinger && (await lingers(env))) return
      const said = await lastError(`${journal} -o cat --since @${since}`, env)
      const why = said === undefined ? messageOf(error) : `the node does not start\n${said}`
      throw new MeshError('MESH0604', `${command.replace(REMARK, '')}: ${why}`, {
        hints: isLinger
          ? [
              'the node runs, but only while you are logged in',
              'an administrator can change that: sudo loginctl enable-linger $USER',
            ]
          : [`the unit is there: ${unit.path}`, `see why: ${journal}`],
        cause: error,
      })
    })
  err(`the node runs, and starts at each boot: ${unit.path}\n`)
  return EXIT.ok
}

/** Writes the unit file. Throws MESH0604 if units are read-only, as on NixOS. */
async function writeUnit({ path }: ServiceUnit, text: string): Promise<void> {
  try {
    await mkdir(dirname(path), { recursive: true })
    await writeFile(path, text)
  } catch (error) {
    throw new MeshError('MESH0604', `the unit cannot be written: ${messageOf(error)}`, {
      hints: [
        'declare the service where this system has its services declared, on NixOS in configuration.nix',
        'what the unit has to say: mesh-node install-service --print',
      ],
      cause: error,
    })
  }
}

/** Stops the service, if it is running, and runs `work`. Restarts the service only if `work` fails. */
export async function withServiceStopped<T>(
  { env, io }: Pick<ServiceSystem, 'env' | 'io'>,
  work: () => Promise<T>,
): Promise<T> {
  const tell = (verb: string): Promise<void> =>
    runLine(`systemctl ${io.isRoot ? '' : '--user '}${verb} mesh-node`, env)
  const isActive = await tell('is-active').then(
    () => true,
    () => false,
  )
  if (!isActive) return await work()
  await tell('stop')
  try {
    return await work()
  } catch (error) {
    await tell('start').catch(() => undefined)
    throw error
  }
}

/** Returns whether lingering is already enabled for this user, e.g. by an administrator. */
async function lingers(env: ServiceSystem['env']): Promise<boolean> {
  const user = String(process.getuid?.())
  const asked = promisify(execFile)('loginctl', ['show-user', user, '--property=Linger'], { env })
  return (await asked.catch(() => ({ stdout: '' }))).stdout.trim() === 'Linger=yes'
}

/** Returns the node's last error message from the systemd journal, if this user can read one. */
async function lastError(journal: string, env: ServiceSystem['env']): Promise<string | undefined> {
  const [program = '', ...args] = journal.split(' ')
  const read = promisify(execFile)(program, args, { env, timeout: JOURNAL_MS })
  const { stdout } = await read.catch(() => ({ stdout: '' }))
  return stdout.match(/^error\[.*(?:\n {2}.*)*/gm)?.at(-1)
}

/** Runs a command without a timeout, since stopping the service waits for the node to drain. */
async function runLine(line: string, env: ServiceSystem['env']): Promise<void> {
  const [program = '', ...args] = line.replace(REMARK, '').split(' ')
  await promisify(execFile)(program, args, { env })
}

/** Returns the system-wide or per-user directory for executables. */
const binOf = ({ isRoot, home }: ServiceSystem['io']): string =>
  isRoot ? '/usr/local/bin' : join(home, '.local/bin')

/** Installs the single-file executable and symlinks for its other names. */
async function placeFile(file: string, bin: string): Promise<void> {
  await mkdir(bin, { recursive: true })
  const [first, ...others] = NAMES
  const target = join(bin, first)
  if (resolve(file) !== target && !NAMES.some((name) => file === join(bin, name))) {
    // A running executable cannot be overwritten, so replace it by renaming.
    await copyFile(file, `${target}.new`)
    await chmod(`${target}.new`, 0o755)
    await rename(`${target}.new`, target)
  }
  for (const name of others) {
    await rm(join(bin, name), { force: true })
    await symlink(first, join(bin, name))
  }
}
