/** `mesh-node run`: the daemon's process lifecycle, from start through signals and drain to the exit code. */
import { existsSync } from 'node:fs'
import { get } from 'node:http'
import { constants } from 'node:os'
import { EXIT, hasCode, MeshError, messageOf } from '../../../base/errors.ts'
import { unitPathOf } from '../../../io/process/unit-path.ts'
import type { Config } from '../../config/config.ts'
import { isExplicitlySet } from '../../config/resolve-config.ts'
import type { Daemon, DaemonDeps, ProcessServices, Signal } from '../node-system.ts'
import { ConfigReloader } from '../../process/reload.ts'
import { writeReloadOutcome } from '../../process/reload-outcome.ts'
import { createServiceManager } from '../../process/sd-notify.ts'
import { packageVersion } from '../../../io/package-version.ts'
import { readEtcdEnrollment } from '../../roots/etcd-marker.ts'
import { memberConfig } from '../../trust/member-config.ts'
import { hasJoined, MissingMembershipError } from '../join/has-joined.ts'
import { announceReady } from './announce.ts'
import { drainDaemon, shutdownMsMax, returnUnfinishedBuilds, stopDaemon } from './ending.ts'
import type { LoadedConfig } from './node-command.ts'

/** Resolves to the exit code once the daemon has ended. */
export async function runDaemon(
  { line, resolution, config: written, read }: LoadedConfig,
  system: ProcessServices,
): Promise<number> {
  const [first, second] = signalsOf(system)
  if (written.joinTokenFile !== undefined) {
    const { joinAtStart } = await import('../join/join-at-start.ts')
    const ended = await Promise.race([joinAtStart(written, system), first])
    if (typeof ended === 'string') return exitOf(ended)
  }
  if ((await mustHaveJoined(resolution, written, system)) && !(await hasJoined(written.data)))
    throw new MissingMembershipError(written.data)
  const joined = readEtcdEnrollment(written.data)
  const config = await memberConfig(resolution, {
    ...written,
    ...(isExplicitlySet(resolution, 'node.roles') ? {} : { roles: joined?.roles ?? written.roles }),
    ...(isExplicitlySet(resolution, 'node.name') ? {} : { name: joined?.name ?? written.name }),
  })
  const { clock, random } = system
  // Print a line right away, since startup can take a while on a slow disk.
  if (config.log.format === 'pretty')
    system.err(`mesh-node ${packageVersion()} starts with the data in ${config.data}\n`)
  const log = await system.createLogger(config.log)
  if (isExplicitlySet(resolution, 'node.name') && config.name !== written.name)
    log.warn(
      { set: written.name, certified: config.name },
      'a member keeps the name that it joined with; for another one: mesh-node join --new-key --name NAME',
    )
  const reloads = new ConfigReloader(
    {
      log,
      read,
      tell: (outcome) => writeReloadOutcome(config.data, { pid: system.pid, ...outcome }),
    },
    resolution,
  )
  system.onReload?.(() => reloads.ask())
  system.onCrash((error) => {
    log.fatal({ err: error }, 'an error was not handled')
    system.exit(EXIT.internal)
  })
  if (config.allow === 'any')
    log.warn(
      { listen: config.listen, http: config.http },
      'every peer is admitted, for --allow any was given',
    )

  const service = createServiceManager({ log, clock }, { env: system.env, pid: system.pid })
  service.starting()
  const flags = [...line.flags].flatMap(([name, values]) =>
    values.map((value) => `--${name}=${value}`),
  )
  const restart = (): void => system.replace?.(['run', ...flags])
  const starting = startDaemon(system, { clock, random, log, restart }, config)
  const started = await Promise.race([starting, second])
  if (typeof started === 'string') return exitOf(started)
  const daemon = started

  announceReady(resolution, config, daemon, { log, err: system.err, columns: system.columns })
  void service.ready(`ready as ${daemon.ready.name}`)
  service.startWatchdog(() => answers(daemon.ready.socket))
  reloads.start((next) => daemon.reload(next))
  const failure = daemon.failed?.then(async (error) => {
    log.fatal({ err: error }, 'the daemon cannot go on')
    await stopDaemon(daemon, { clock, log })
    service.stop()
    throw error
  })
  const signal = await Promise.race([first, failure ?? first])
  log.info({ signal, deadlineMs: config.drainDeadlineMs }, 'drain started')
  void service.stopping(shutdownMsMax(config))
  const hurry = await Promise.race([
    drainDaemon(daemon, { clock, log }, config, (text, draining) => {
      if (config.log.format === 'json') log.info(draining, 'drain waits for builds')
      else system.err(`mesh-node: ${text}\n`)
      void service.status(text)
    }),
    second,
  ])
  await returnUnfinishedBuilds(daemon, { clock, log })
  await stopDaemon(daemon, { clock, log })
  service.stop()
  log.info('stopped')
  return hurry === undefined ? EXIT.ok : exitOf(hurry)
}

/** A node that is started by hand must not found a mesh in the data directory for which a member's service waits. */
async function mustHaveJoined(
  resolution: LoadedConfig['resolution'],
  { isJoined, data }: Config,
  { io, env }: ProcessServices,
): Promise<boolean> {
  if (isJoined || isExplicitlySet(resolution, 'node.joined')) return isJoined
  if (!existsSync(unitPathOf(io))) return false
  const { isDataOfMemberService } = await import('../setup/service-plan.ts')
  return isDataOfMemberService({ io, env }, data)
}

async function startDaemon(
  system: ProcessServices,
  deps: DaemonDeps,
  config: Config,
): Promise<Daemon> {
  try {
    const { startDaemon: start } = await system.loadDaemon()
    return await start(deps, config)
  } catch (error) {
    // On a terminal `runNode` prints the error, so do not log it too.
    if (config.log.format === 'json')
      deps.log.fatal({ err: error }, 'the daemon could not be started')
    if (!hasCode(error, 'ERR_DLOPEN_FAILED')) throw error
    throw new MeshError('MESH0104', `LevelDB does not load on this machine: ${messageOf(error)}`, {
      hints: ['a node needs libstdc++, and glibc 2.28 or, on x86-64 only, the musl of Alpine'],
      cause: error,
    })
  }
}

/** The first signal asks to drain, the second to stop; the third ends the process. */
function signalsOf(system: ProcessServices): [first: Promise<Signal>, second: Promise<Signal>] {
  const first = Promise.withResolvers<Signal>()
  const second = Promise.withResolvers<Signal>()
  let count = 0
  system.onSignal((signal) => {
    count++
    if (count === 1) first.resolve(signal)
    else if (count === 2) second.resolve(signal)
    else system.exit(exitOf(signal))
  })
  return [first.promise, second.promise]
}

const exitOf = (signal: Signal): number => 128 + constants.signals[signal]

/** Returns whether the daemon responds on its own socket. Has no timeout: a hang triggers the watchdog. */
function answers(socketPath: string): Promise<boolean> {
  return new Promise((resolve, reject) => {
    get({ socketPath, path: '/healthz', agent: false }, (response) => {
      response.resume()
      resolve((response.statusCode ?? 500) < 500)
    }).once('error', reject)
  })
}
