/** `mesh-node install-service`: installs, enables and starts a systemd unit. `--print` only prints the unit. */
import { existsSync } from 'node:fs'
import { access, constants, mkdir, writeFile } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { EXIT, MeshError, messageOf } from '../../../base/errors.ts'
import { quoteIfNeeded } from '../../../base/quote.ts'
import { resolveConfig } from '../../config/resolve-config.ts'
import { forgetJoinFlags } from '../../trust/join-flags.ts'
import { binOf, installationNotes, placeFile, removeOldVersions } from './installed-files.ts'
import { isMemberService, planService, type UnitOptions } from './service-plan.ts'
import { serviceUnit, type ServiceUnit } from './service-unit.ts'
import type { SetupArgs } from './setup-flags.ts'
import type { SetupProcessServices } from './setup-system.ts'
import { runCommand, systemctl, type Command } from './systemctl.ts'

/** Path of this package's `bin/mesh-node`; the relative path works from both src/ and dist/. */
const PROGRAM = join(import.meta.dirname, '../../../../bin/mesh-node')
const JOURNAL_MS = 10_000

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
  const plan = await planService(system, line, unset)
  const options = { ...plan.options, isJoined: await isMemberService(io, plan, unset) }
  if (!switches.has('print'))
    return await startService(system, options, async () => {
      const forgotten = options.data === undefined ? [] : await forgetJoinFlags(options.data, unset)
      return [...forgotten.map((flag) => `removes ${flag}`), ...plan.report]
    })
  const unit = systemdUnitFor(system, options)
  system.out(unit.text)
  system.err(
    [`# ${unit.path}`, ...unit.commands.map((command) => `# then: ${command}`), ''].join('\n'),
  )
  return EXIT.ok
}

/** Installs and starts the unit. `change` runs once the unit is written, and returns lines to print. Throws MESH0604 if systemd cannot start it. */
export async function startService(
  system: ServiceSystem,
  options: UnitOptions,
  change: () => Promise<readonly string[]> = async () => [],
): Promise<number> {
  const { env, io, err } = system
  const file = env['MESH_FILE']
  const unit = systemdUnitFor(system, options)
  const run = (command: Command): Promise<string> => runCommand(command, env)
  const reload = systemctl(io.isRoot, 'daemon-reload')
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
  await checkWritable(unit)
  if (file !== undefined) await placeFile(file, binOf(io))
  await writeFile(unit.path, unit.text)
  for (const line of await change()) err(`the service ${line}\n`)
  // Members of this group may use the node's socket. Systems without groupadd manage groups elsewhere.
  if (io.isRoot) await run(['groupadd', '--system', '--force', 'mesh']).catch(() => undefined)
  const commands: Command[] = [
    reload,
    systemctl(io.isRoot, 'enable', 'mesh-node'),
    // The service may already be running, with other flags or another version.
    systemctl(io.isRoot, 'restart', 'mesh-node'),
    ...(io.isRoot ? [] : [['loginctl', 'enable-linger'] as const]),
  ]
  const journal: Command = [
    'journalctl',
    ...(io.isRoot ? [] : ['--user']),
    '-u',
    'mesh-node',
    '-n',
    '50',
  ]
  const since = Math.floor(system.clock.wallMs() / 1000)
  for (const command of commands)
    await run(command).catch(async (error: unknown) => {
      const isLinger = command[0] === 'loginctl'
      if (isLinger && (await lingers(env))) return
      const said = await lastError([...journal, '-o', 'cat', '--since', `@${since}`], env)
      const why = said === undefined ? messageOf(error) : `the node does not start\n${said}`
      throw new MeshError('MESH0604', `${command.join(' ')}: ${why}`, {
        hints: isLinger
          ? [
              'the node runs, but only while you are logged in',
              'an administrator can change that: sudo loginctl enable-linger $USER',
            ]
          : [`the unit is there: ${unit.path}`, `see why: ${journal.join(' ')}`],
        cause: error,
      })
    })
  err(`the node runs, and starts at each boot: ${unit.path}\n`)
  if (file !== undefined) await removeOldVersions()
  for (const note of await installationNotes(programOf(system), system)) err(`${note}\n`)
  return EXIT.ok
}

/** Throws MESH0604 if units are read-only, as on NixOS. */
async function checkWritable({ path }: ServiceUnit): Promise<void> {
  try {
    await mkdir(dirname(path), { recursive: true })
    await access(existsSync(path) ? path : dirname(path), constants.W_OK)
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
  const tell = (verb: string): Promise<string> =>
    runCommand(systemctl(io.isRoot, verb, 'mesh-node'), env)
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
  const asked = runCommand(['loginctl', 'show-user', user, '--property=Linger'], env)
  return (await asked.catch(() => '')).trim() === 'Linger=yes'
}

/** Returns the node's last error message from the systemd journal, if this user can read one. */
async function lastError(journal: Command, env: ServiceSystem['env']): Promise<string | undefined> {
  const stdout = await runCommand(journal, env, JOURNAL_MS).catch(() => '')
  return stdout.match(/^error\[.*(?:\n {2}.*)*/gm)?.at(-1)
}
