/** Distributed compiler setups for benchmarks, each with two single-job servers. */
import { spawn, spawnSync, type ChildProcess } from 'node:child_process'
import { chmod, mkdir, mkdtemp, readFile, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { run, until, type Cluster, type Daemon } from '../../scripts/cluster.ts'
import { freePort } from '../../scripts/free-port.ts'
import type { Layout } from '../../scripts/small-mesh.ts'
import { openStar } from '../../test/support/netns.ts'
import { MESH } from '../../test/support/programs.ts'
import { WarmClient } from '../support/warm-client.ts'

export interface Farm {
  /** Command prefix for the compiler. */
  readonly launcher: string
  /** The value of `make -j`. */
  readonly jobs: number
  readonly env: Readonly<Record<string, string>>
  /** Command prefix for `make`. */
  readonly within: readonly string[]
}

export const NO_FARM: Farm = { launcher: '', jobs: 2, env: {}, within: [] }
/** A second job for each server is prepared while the first one runs. */
const JOBS = 4

/** Runs make on the farm. Throws if the build fails. */
export async function make(
  { jobs, env, within }: Farm,
  cwd: string,
  args: readonly string[],
  signal: AbortSignal,
): Promise<void> {
  const [program = '', ...words] = [...within, 'make', '-s', `-j${jobs}`, ...args]
  const { code, stderr } = await run(program, words, { cwd, env }, signal)
  if (code !== 0) throw new Error(`make ended with ${code}: ${stderr}`)
}

export function meshFarm(cluster: Cluster, dev: Daemon): Farm & Disposable {
  const warm = new WarmClient(cluster)
  return {
    launcher: `${MESH} cc `,
    jobs: JOBS,
    env: {
      ...warm.env,
      MESH_SOCKET: dev.file.socket,
      MESH_CC_CACHE: join(cluster.directory, 'cache'),
      // As with the peers, a compile that does not run on the farm fails the bench.
      MESH_CC_FALLBACK: '0',
    },
    within: [],
    [Symbol.dispose]: () => warm[Symbol.dispose](),
  }
}

/** The working directory and server processes of one farm. The servers run as a separate user. */
class Servers implements AsyncDisposable {
  readonly directory: string
  readonly #started: ChildProcess[] = []

  private constructor(directory: string) {
    this.directory = directory
  }

  static async open(): Promise<Servers> {
    const directory = await mkdtemp(join(tmpdir(), 'mesh-farm-'))
    await chmod(directory, 0o777)
    return new Servers(directory)
  }

  start([program = '', ...args]: readonly string[], env: Record<string, string> = {}): void {
    const all = {
      PATH: `/usr/sbin:/usr/bin:/bin:${process.env['PATH']}`,
      TMPDIR: this.directory,
      ...env,
    }
    this.#started.push(spawn(program, args, { stdio: 'ignore', env: all }))
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const server of this.#started) server.kill()
    await rm(this.directory, { recursive: true, maxRetries: 5 })
  }
}

/** Starts a distcc farm. Returns undefined if distcc is not installed. */
export async function startDistcc({ cpus = 1, hosts: link }: Layout = {}): Promise<
  (Farm & AsyncDisposable) | undefined
> {
  if (spawnSync('distcc', ['--version']).status !== 0) return undefined
  await using stack = new AsyncDisposableStack()
  const servers = stack.use(await Servers.open())
  const { within = [], address = '127.0.0.1' } = link?.farm ?? {}
  const client = link?.developer.address ?? address
  const ports = [await freePort(), await freePort()]
  for (const port of ports)
    servers.start([
      ...within,
      ...['distccd', '--no-detach', '--daemon', '--allow', client, '--listen', address],
      ...[
        '--port',
        String(port),
        '-j',
        String(link?.isSlow ? cpus * 2 : cpus),
        '--enable-tcp-insecure',
      ],
      ...['--log-file', join(servers.directory, `${port}.log`)],
    ])
  const hosts = ports.map((port) => `${address}:${port}`)
  await until('distcc to listen', async () => {
    const { stdout } = await run('env', [...within, 'ss', '-ltnH'])
    return hosts.every((host) => stdout.includes(`${host} `)) || undefined
  })
  const started = stack.move()
  return {
    launcher: 'distcc ',
    jobs: JOBS,
    env: {
      // Over a slow link, a second job is transferred while the first one runs.
      DISTCC_HOSTS: hosts
        .map((host) => `${host}/${link?.isSlow ? `${cpus * 2},lzo` : cpus}`)
        .join(' '),
      DISTCC_FALLBACK: '0',
      DISTCC_DIR: servers.directory,
    },
    within: [],
    [Symbol.asyncDispose]: () => started.disposeAsync(),
  }
}

/** Starts an icecc farm in network namespaces, because its daemons broadcast. Returns undefined without icecc or root. */
export async function startIcecc(): Promise<(Farm & AsyncDisposable) | undefined> {
  if (spawnSync('icecc', ['--version']).status !== 0 || process.getuid?.() !== 0) return undefined
  await using stack = new AsyncDisposableStack()
  const star = stack.use(openStar(2))
  const servers = stack.use(await Servers.open())
  const at = (name: string): string => join(servers.directory, name)
  servers.start([...star.atHub, 'icecc-scheduler', '-vvv', '-l', at('scheduler.log')])
  const daemons = [
    ['client', star.atHub, star.hubAddress(0), ['-m', '0', '--no-remote']],
    ['w1', star.at(0), star.hubAddress(0), ['-m', '1']],
    ['w2', star.at(1), star.hubAddress(1), ['-m', '1']],
  ] as const
  for (const [name, within, scheduler, slots] of daemons) {
    await mkdir(at(name))
    await run('chown', ['icecc', at(name)])
    const line = ['iceccd', '-s', scheduler, '-N', name, '-b', at(name), '--nice', '0', ...slots]
    servers.start([...within, ...line], { ICECC_TEST_SOCKET: at(`${name}.sock`) })
  }
  await until('the daemons of icecc to log in', async () => {
    const said = await readFile(at('scheduler.log'), 'utf8').catch(() => '')
    return daemons.every(([name]) => said.includes(`login ${name} `)) || undefined
  })
  const started = stack.move()
  return {
    launcher: 'icecc ',
    jobs: JOBS,
    env: { ICECC_TEST_SOCKET: at('client.sock') },
    within: star.atHub,
    [Symbol.asyncDispose]: () => started.disposeAsync(),
  }
}
