/** The two ways in which `offload.bench.ts` gets a graph built: by a mesh, and by Nix's remote builders over OpenSSH. */
import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { globSync, mkdirSync, writeFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { buildSync } from 'esbuild'
import { openCluster, run, until, type Daemon } from '../../scripts/cluster.ts'
import { joinHost, startRoot } from '../../scripts/printed-lines.ts'
import { NEWER_NIX } from '../../test/support/needs.ts'
import { PROGRAMS } from '../../test/support/programs.ts'
import { NIX_SETTINGS, type ClientStore } from './offload-graph.ts'

const PAUSE_PROBE = join(import.meta.dirname, '../support/pause-probe.ts')
/** A pause reads as up to this much longer than it was. */
const PAUSE_TICK_MS = 20
const PROFILES = process.env['BENCH_PROFILES']
/** A builder's URL without its program. */
const BUILDER = process.env['BENCH_NIX_BUILDER'] ?? 'ssh://HOST'
const CIPHER = process.env['BENCH_NIX_CIPHER'] ?? 'aes128-gcm@openssh.com'

export interface Host {
  readonly name: string
  readonly address: string
  /** A command prefix for the host's network and CPU account. */
  readonly within: readonly string[]
}

export interface Site {
  readonly client: Host
  readonly workers: readonly Host[]
  readonly store: ClientStore
  readonly directory: string
  readonly stack: AsyncDisposableStack
  readonly signal: AbortSignal
}

export interface Side {
  /** Builds the derivations, and returns the places of their outputs on the client. */
  build(derivations: readonly string[]): Promise<string[]>
  readonly daemons: readonly Daemon[]
}

export const pausesFileOf = (directory: string, name: string): string =>
  join(directory, `${name}.pauses`)

/** Threads and child processes inherit the option, and each writes its own profile when it ends. */
const profilingOf = (name: string): string =>
  PROFILES === undefined ? '' : `--cpu-prof --cpu-prof-dir=${resolve(PROFILES, name)}`

/** The client's machine is the root, and builds nothing. */
export async function startMesh(site: Site): Promise<Side> {
  const { client, workers, store, directory, stack, signal } = site
  const programs = process.env['BENCH_PROGRAMS'] ?? PROGRAMS
  const cluster = stack.use(await openCluster('mesh-bench', { signal, programs }))
  if (PROFILES !== undefined)
    stack.defer(async () => {
      mkdirSync(PROFILES, { recursive: true })
      await run('sh', ['-c', 'cp "$0"/*.log "$1"', cluster.directory, PROFILES])
    })
  // Node's support for TypeScript would add its memory and CPU time to each thread of a daemon.
  const probe = join(directory, 'probe.cjs')
  buildSync({ entryPoints: [PAUSE_PROBE], outfile: probe, bundle: true, platform: 'node' })
  const optionsOf = ({ name, within }: Host): { name: string; within: string[] } => ({
    name,
    within: [
      ...[...within, 'env', `BENCH_PAUSES=${pausesFileOf(directory, name)}`],
      `BENCH_PAUSE_TICK_MS=${PAUSE_TICK_MS}`,
      `NODE_OPTIONS=--require=${probe} ${profilingOf(name)}`,
    ],
  })
  const root = await startRoot(cluster, { ...optionsOf(client), role: 'root,store,client' })
  const joined = await Promise.all(
    workers.map((host) => joinHost(cluster, root, { ...optionsOf(host), cpus: 1 })),
  )
  let buildCount = 0
  return {
    daemons: [root, ...joined],
    async build(derivations) {
      const result = join(directory, `result-${(buildCount += 1)}`)
      const env = [`MESH_SOCKET=${root.file.socket}`, 'MESH_WARM=0']
      await store.lines(
        [
          ...[...env, `NODE_OPTIONS=${profilingOf('submit')}`, ...client.within],
          ...[join(programs, 'mesh'), 'submit', '--progress', 'quiet', '-o', result],
          ...derivations.map((path) => store.root + path),
        ],
        signal,
      )
      return globSync(join(result, 'part-*'))
    },
  }
}

/** Runs a program until the stack is disposed. Its PID namespace ends all that it has started. */
function serve({ stack }: Site, { within }: Host, words: readonly string[]): void {
  const alone = ['unshare', '--pid', '--mount-proc', '--kill-child']
  const server = spawn('env', [...within, ...alone, ...words], { stdio: 'ignore' })
  const exited = once(server, 'exit')
  stack.defer(async () => {
    server.kill('SIGKILL')
    await exited
  })
}

/** Starts sshd with an empty store, and opens the connection that all of Nix's sessions with this host share. */
async function startBuilder(site: Site, host: Host): Promise<void> {
  const { client, directory } = site
  const home = join(directory, host.name)
  mkdirSync(home)
  writeFileSync(join(home, 'nix.conf'), NIX_SETTINGS)
  writeFileSync(
    join(home, 'sshd_config'),
    `ListenAddress ${host.address}
     HostKey ${directory}/key
     AuthorizedKeysFile ${directory}/key.pub
     StrictModes no
     PidFile none
     SetEnv HOME=${home} NIX_CONF_DIR=${home} NIX_REMOTE=local?root=${home}/store\n`,
  )
  serve(site, host, ['/usr/sbin/sshd', '-D', '-f', join(home, 'sshd_config')])
  const ssh = ['ssh', '-F', join(directory, 'ssh_config'), host.address]
  const succeeds = async (...words: string[]): Promise<true | undefined> =>
    (await run('env', [...client.within, ...ssh, ...words])).code === 0 || undefined
  await until(`sshd of ${host.name}`, () => succeeds('true'))
  serve(site, client, [...ssh, '-M', '-N'])
  await until(`the connection to ${host.name}`, () => succeeds('-O', 'check'))
}

export async function startNix(site: Site): Promise<Side> {
  const { client, workers, store, directory, signal } = site
  mkdirSync('/run/sshd', { recursive: true })
  execFileSync('ssh-keygen', ['-q', '-t', 'ed25519', '-N', '', '-f', join(directory, 'key')])
  writeFileSync(
    join(directory, 'ssh_config'),
    `IdentityFile ${directory}/key
     UserKnownHostsFile ${directory}/known_hosts
     StrictHostKeyChecking accept-new
     BatchMode yes
     ControlPath ${directory}/%h
     Ciphers ${CIPHER}
     Compression ${BUILDER.includes('compress=true') ? 'yes' : 'no'}\n`,
  )
  await Promise.all(workers.map((host) => startBuilder(site, host)))
  const program = join(NEWER_NIX, BUILDER.startsWith('ssh-ng:') ? 'nix%20daemon' : 'nix-store')
  const url = `${BUILDER}${BUILDER.includes('?') ? '&' : '?'}remote-program=${program}`
  const builders = workers
    .map(({ address }) => `${url.replace('HOST', address)} - - 1 1 big-parallel`)
    .join(';')
  return {
    daemons: [],
    async build(derivations) {
      const outputs = await store.lines(
        [
          ...[`NIX_SSHOPTS=-F ${directory}/ssh_config`, ...client.within],
          ...['nix-store', '--realise', '--max-jobs', '0', '--builders', builders, ...derivations],
        ],
        signal,
      )
      return outputs.map((path) => store.root + path)
    },
  }
}
