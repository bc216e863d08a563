/** `mesh-node standalone`: the private node of `mesh --standalone`. It is the ordinary daemon, without ports or parents. */
import { dirname, join } from 'node:path'
import { EXIT, MeshError } from '../../../base/errors.ts'
import { wordWrapText } from '../../../base/word-wrap.ts'
import { HOLD_SOCKET_FILE, PRIVATE_DATA } from '../../../wire/machines/node-file.ts'
import { helpLine, readCommandLine } from '../../config/command-line.ts'
import type { Env } from '../../config/config-io.ts'
import { resolveConfig, type ResolvedConfig } from '../../config/resolve-config.ts'
import { SETTINGS } from '../../config/settings.ts'
import { acceptHolds } from '../../process/command-holds.ts'
import type { ProcessServices, StartDaemon } from '../node-system.ts'
import { runDaemon } from './run-daemon.ts'

/** The user's variables apply to these sections. The others could open a port, or connect the node to a mesh. */
const OPEN_SECTIONS: ReadonlySet<string> = new Set(['worker', 'store', 'nix', 'registries', 'log'])
const FIXED_FLAGS = ['--listen=none', '--http=none', '--config=/dev/null', '--drain-deadline=2s']
/** Bounds what stays in the user's cache directory. Running commands may use more, as far as the disk has room. */
const DEFAULT_QUOTA = '10GiB'

const HELP = [
  'Usage: mesh-node standalone DIR [--json]',
  '',
  'Run the private node of mesh --standalone, which starts this command. The node keeps its data',
  'below DIR and opens no port. It stops when stdin has ended and no command uses it.',
  '',
  'Flags:',
  helpLine('--json', 'an error as one line of JSON on stdout'),
  '',
].join('\n')

/** Runs the node and returns the exit code. `argv[0]` is the subcommand's name. */
export async function standalone(
  argv: readonly string[],
  system: ProcessServices,
): Promise<number> {
  const { words, flags } = readCommandLine(argv.slice(1), [{ name: 'json' }])
  if (flags.has('help')) {
    system.out(wordWrapText(HELP, system.columns))
    return EXIT.ok
  }
  const [directory] = words
  if (directory === undefined || words.length > 1 || flags.size > 0)
    throw new MeshError('MESH0002', 'mesh-node standalone takes one directory and no settings', {
      hints: ['mesh-node standalone --help'],
    })
  const line = readCommandLine([`--data=${join(directory, PRIVATE_DATA)}`, ...FIXED_FLAGS])
  const read = (): ResolvedConfig => resolveConfig(line, privateEnv(system.env), system.io)
  const resolution = read()
  const { config, problems } = resolution
  if (config === undefined) throw problems[0] ?? new Error('the configuration was not resolved')
  return await runDaemon({ line, resolution, config, read }, stoppingWhenUnused(system))
}

function privateEnv(env: Env): Env {
  const closed = SETTINGS.filter(({ section }) => !OPEN_SECTIONS.has(section))
  return {
    MESH_LOG_LEVEL: 'warn',
    ...env,
    MESH_QUOTA: env['MESH_QUOTA'] || DEFAULT_QUOTA,
    ...Object.fromEntries(closed.map((setting) => [setting.env, undefined])),
  }
}

/** Returns services with which the daemon gets a SIGTERM when its last command has ended. */
function stoppingWhenUnused(system: ProcessServices): ProcessServices {
  const unused = Promise.withResolvers<void>()
  const started = system.readInput(0).catch(() => undefined)
  const startDaemon: StartDaemon = async (deps, config) => {
    const privateNode = { hasDefaultQuota: !system.env['MESH_QUOTA'] }
    const daemon = await (await system.loadDaemon()).startDaemon(deps, { ...config, privateNode })
    const { requests, ready, trimStore } = daemon
    const onUnused = (): void =>
      void Promise.resolve(trimStore?.())
        .catch((error: unknown) => deps.log.warn({ err: error }, 'the cache was not trimmed'))
        .then(unused.resolve)
    if (requests === undefined) throw new Error('the private node is not its own coordinator')
    await acceptHolds(
      { ...deps, requests, pid: system.pid },
      { path: join(dirname(ready.socket), HOLD_SOCKET_FILE), started, onUnused },
    )
    return daemon
  }
  return {
    ...system,
    // A service manager that runs the command must not take this node for its service.
    env: privateEnv({ ...system.env, NOTIFY_SOCKET: undefined }),
    loadDaemon: () => Promise.resolve({ startDaemon }),
    onSignal(listener) {
      system.onSignal(listener)
      void unused.promise.then(() => listener('SIGTERM'))
    },
  }
}
