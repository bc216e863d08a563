/** Sets up mesh and its peers on the hosts of a farm. The peers' daemons end with their hosts. */
import { spawn } from 'node:child_process'
import { mkdirSync, symlinkSync } from 'node:fs'
import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { lastJson, openCluster, run, until } from '../../scripts/cluster.ts'
import { joinHost, startRoot, type HostOptions } from '../../scripts/printed-lines.ts'
import { Status } from '../../src/wire/api/api.ts'
import { MESH, PROGRAMS } from '../../test/support/programs.ts'
import { WarmClient } from '../support/warm-client.ts'
import { slowTimersOf, type SlowHost, type SlowHosts } from './slow-hosts.ts'

const COMPILERS = ['cc', 'c++', 'gcc', 'g++']

type Env = Readonly<Record<string, string>>

export interface Tool {
  readonly env: Env
  /** Turns a command of make or ninja into the line that a user of this tool types. */
  readonly build: (command: string) => string
  readonly configure?: (command: string) => string
  readonly test?: (command: string) => string
  /** The pids of mesh's daemons, by host. */
  readonly daemons?: ReadonlyMap<string, number>
  readonly resident?: WarmClient
}

interface Site {
  readonly hosts: SlowHosts
  /** A directory that all users can write. */
  readonly directory: string
  readonly stack: AsyncDisposableStack
  readonly signal: AbortSignal
}

export type StartTool = (site: Site) => Promise<Tool>

/** An empty `localCpus` is the default. */
export const startMesh =
  (localCpus: string): StartTool =>
  async ({ hosts, directory, stack, signal }) => {
    const cluster = stack.use(await openCluster('mesh-bench', { signal, programs: PROGRAMS }))
    const slowTimers = {
      NODE_OPTIONS: `${process.env['NODE_OPTIONS'] ?? ''} ${slowTimersOf(hosts.speed, directory)}`,
    }
    const assignments = Object.entries(slowTimers).map((pair) => pair.join('='))
    const slowed = ({ name, within }: SlowHost): HostOptions => ({
      name,
      within: [...within, 'env', ...assignments],
    })
    const root = await startRoot(cluster, slowed(hosts.first))
    const [laptop, ...workers] = await Promise.all([
      joinHost(cluster, root, { ...slowed(hosts.laptop), role: 'client' }),
      ...hosts.machines.slice(1).map((host) => joinHost(cluster, root, slowed(host))),
    ])
    const daemons = [root, laptop, ...workers]
    await until('all workers to be ready', async () => {
      const status = Status.safeParse(lastJson(await cluster.mesh(laptop, ['status', '--json'])))
      return status.data?.cpus.total === hosts.machines.length || undefined
    })
    const resident = stack.use(new WarmClient(laptop))
    const withMesh = (command: string): string => `${MESH} with -- ${command}`
    return {
      env: {
        ...resident.env,
        ...slowTimers,
        MESH_SOCKET: laptop.file.socket,
        MESH_CC_CACHE: join(directory, 'cache'),
        MESH_CC_LOCAL_CPUS: localCpus,
      },
      build: (command) => withMesh(command.startsWith('make ') ? `${command} -j` : command),
      configure: withMesh,
      test: (command) => `${MESH} with --tests --drop-env all -- ${command} -j`,
      daemons: new Map(daemons.map(({ name, pid }) => [name, pid])),
      resident,
    }
  }

export const startIcecream: StartTool = async (site) => {
  const { hosts, directory } = site
  const log = join(directory, 'scheduler.log')
  const socketOf = ({ name }: SlowHost): Env => ({
    ICECC_TEST_SOCKET: join(directory, `${name}.sock`),
  })
  const all = [hosts.laptop, ...hosts.machines]
  startOn(hosts.first, ['icecc-scheduler', '-vvv', '-l', log])
  for (const host of all) {
    const base = join(directory, host.name)
    mkdirSync(base)
    await run('chown', ['icecc', base])
    const slots = host === hosts.laptop ? ['-m', '0', '--no-remote'] : ['-m', '1']
    startOn(
      host,
      ['iceccd', '-s', hosts.first.address, '-N', host.name, '-b', base, ...slots],
      socketOf(host),
    )
  }
  await until('the daemons of icecream to log in', async () => {
    const said = await readFile(log, 'utf8').catch(() => '')
    return all.every(({ name }) => said.includes(`login ${name} `)) || undefined
  })
  // With the workaround, each source with a warning is compiled again on the laptop.
  return peerOf(site, '/usr/bin/icecc', { ...socketOf(hosts.laptop), ICECC_CARET_WORKAROUND: '0' })
}

/** The usual set-up of a team. Depend mode spares ccache a second run of the preprocessor. */
export const startCcacheWithIcecream: StartTool = async (site) => {
  const { env, build } = await startIcecream(site)
  const links = join(site.directory, 'ccache')
  mkdirSync(links)
  for (const name of COMPILERS) symlinkSync('/usr/bin/ccache', join(links, name))
  const ofCcache = {
    CCACHE_DIR: join(site.directory, 'cache'),
    CCACHE_DEPEND: '1',
    CCACHE_PREFIX: 'icecc',
  }
  return { build, env: { ...env, ...ofCcache, PATH: `${links}:${SYSTEM_PATH}` } }
}

export const startDistcc: StartTool = (site) => startDistccFrom(site, '/usr/bin', '')

export const startPump: StartTool = async (site) => {
  const newer = process.env['MESH_NEWER_DISTCC']
  if (newer === undefined)
    throw new Error('run bench/farm/newer-distcc.sh DIR, and set MESH_NEWER_DISTCC=DIR')
  const plain = await startDistccFrom(site, `${newer}/programs`, ',cpp,lzo')
  // As under distcc-pump, each build gets a new include server, which assumes that no source changes.
  const script = `at=$(mktemp -d -p ${site.directory}); export INCLUDE_SERVER_PORT=$at/socket
    DISTCC_CLIENT_TMP=/tmp ${newer}/programs/include-server --port $at/socket --pid_file $at/pid
    trap "kill $(cat $at/pid)" EXIT; "$@"`
  return { ...plain, build: (command) => `sh -ec '${script}' pump ${plain.build(command)}` }
}

async function startDistccFrom(site: Site, programs: string, options: string): Promise<Tool> {
  const { hosts, directory } = site
  for (const host of hosts.machines) {
    startOn(host, [
      ...[`${programs}/distccd`, '--no-detach', '--daemon', '--enable-tcp-insecure', '-j', '2'],
      ...['--allow', hosts.laptop.address, '--listen', host.address],
    ])
    await until('distccd to listen', async () => {
      const { stdout } = await run('env', [...host.within, 'ss', '-ltnH'])
      return stdout.includes(host.address) || undefined
    })
  }
  return peerOf(site, `${programs}/distcc`, {
    DISTCC_HOSTS: hosts.machines.map(({ address }) => `${address}/2${options}`).join(' '),
    DISTCC_DIR: directory,
    DISTCC_NO_REWRITE_CROSS: '1',
  })
}

const SYSTEM_PATH = '/usr/sbin:/usr/bin:/sbin:/bin'

function startOn({ within }: SlowHost, words: readonly string[], env: Env = {}): void {
  spawn('env', [...within, ...words], { stdio: 'ignore', env: { PATH: SYSTEM_PATH, ...env } })
}

/** A peer stands in for the compilers in PATH, since another CC would make Linux configure itself again. */
function peerOf({ hosts, directory }: Site, program: string, env: Env): Tool {
  const links = join(directory, 'compilers')
  mkdirSync(links)
  for (const name of COMPILERS) symlinkSync(program, join(links, name))
  return {
    env: { ...env, PATH: `${links}:${SYSTEM_PATH}` },
    build: (command) => `${command} -j${2 * hosts.machines.length + 1}`,
  }
}
