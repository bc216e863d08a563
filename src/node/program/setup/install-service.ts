/** `mesh-node install-service`: installs, enables and starts a systemd unit. `--print` only prints the unit. */
import { execFile } from 'node:child_process'
import { mkdir, writeFile } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { promisify } from 'node:util'
import { EXIT, MeshError, messageOf } from '../../../base/errors.ts'
import { quoteIfNeeded } from '../../../base/quote.ts'
import { resolveConfig } from '../../config/resolve-config.ts'
import { forgetJoinFlags } from '../../trust/join-flags.ts'
import { binOf, installationNotes, placeFile, removeOldVersions } from './installed-files.ts'
import { isMemberService, planService, type UnitOptions } from './service-plan.ts'
import { serviceUnit, type ServiceUnit } from './service-unit.ts'
import type { SetupArgs } from './setup-flags.ts'
import type { SetupProcessServices } from './setup-system.ts'

/** Path of this package's `bin/mesh-node`; the relative path works from both src/ and dist/. */
const PROGRAM = join(import.meta.dirname, '../../../../bin/mesh-node')
const JOURNAL_MS = 10_000
/** Matches the trailing comment on one of a unit's setup commands. */
const REMARK = / #.*/

interface ServiceSystem extends Pick<SetupProcessServices, 'env' | 'err' | 'clock'> {
  readonly io: Pick<SetupProcessServices['io'], 'isRoot' | 'home'>
}

export function systemdUnitFor(
  { io, env }: Pick<ServiceSystem, 'io' | 'env'>,
  options: UnitOptions,
): ServiceUnit {
  const { isRoot, home } = io
  return serviceUnit({ program: programOf({ io, env }), isRoot, home, ...options })
}

const programOf = ({ io, env }: Pick<ServiceSystem, 'io' | 'env'>): string =>
  env['MESH_FILE'] === undefined ? PROGRAM : join(binOf(io), 'mesh-node')

export async function installService(
  { line, switches, unset }: Pick<SetupArgs, 'line' | 'switches' | 'unset'>,
  system: SetupProcessServices,
): Promise<number> {
  const { io } = system
  const flags = new Map([...line.flags].filter(([name]) => name !== 'config'))
  // Validate only the flags, since the configuration file may be written later.
  const { problems } = resolveConfig({ words: [], flags }, {}, { ...io, readFile: () => undefined })
  if (problems[0] !== undefined) throw problems[0]
  const plan = await planService(io, line, unset)
  const options = { ...plan.options, isJoined: await isMemberService(io, plan, unset) }
  if (!switches.has('print')) {
    const forgotten = options.data === undefined ? [] : await forgetJoinFlags(options.data, unset)
    return await startService(system, options, [
      ...forgotten.map((flag) => `removes ${flag}`),
      ...plan.report,
    ])
  }
  const unit = systemdUnitFor(system, options)
  system.out(unit.text)
  system.err(
    [`# ${unit.path}`, ...unit.commands.map((command) => `# then: ${command}`), ''].join('\n'),
  )
  return EXIT.ok
}

/** Installs and starts the unit. `changes` are printed before that. Throws MESH0604 if systemd cannot start it. */
export async function startService(
  system: ServiceSystem,
  options: UnitOptions,
  changes: readonly string[] = [],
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
  await writeUnit(unit)
  for (const change of changes) err(`the service ${change}\n`)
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
  if (file !== undefined) await removeOldVersions()
  for (const note of await installationNotes(programOf(system), system)) err(`${note}\n`)
  return EXIT.ok
}

/** Writes the unit file. Throws MESH0604 if units are read-only, as on NixOS. */
async function writeUnit({ path, text }: ServiceUnit): Promise<void> {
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
export async function runLine(line: string, env: ServiceSystem['env']): Promise<void> {
  const [program = '', ...args] = line.replace(REMARK, '').split(' ')
  await promisify(execFile)(program, args, { env })
}
