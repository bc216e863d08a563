/**
 * `mesh make -j` on Linux and LLVM, beside distcc and beside ccache with nginx as its remote storage. The hosts are
 * network namespaces that join by the printed lines, and each project has new daemons. Needs root, and the
 * sources of large-projects.sh. ripgrep is in the bench `rust`.
 *
 * A laptop's CPU time is that of the build, the resident process and its node. A shared hit is that of a colleague with
 * another checkout, a new node and an empty local cache, in paired rounds. Every build must give the compiler's objects.
 */
import { mkdtempDisposableSync } from 'node:fs'
import { basename, dirname, join } from 'node:path'
import { openCluster, run, type Daemon } from '../../scripts/cluster.ts'
import { openLan } from '../../scripts/lan.ts'
import { joinHost } from '../../scripts/printed-lines.ts'
import { startSmallMesh, type Host, type Hosts } from '../../scripts/small-mesh.ts'
import { MESH, PROGRAMS } from '../../test/support/programs.ts'
import { TINY } from '../farm/projects.ts'
import { startDistcc } from './compile-farms.ts'
import { CpuAccounts } from '../support/cpu-accounts.ts'
import { findNginx, startNginx } from '../support/nginx.ts'
import {
  compared,
  figure,
  isChosen,
  pairedMediansOf,
  sized,
  timed,
  type Context,
  type Figure,
  type Figures,
  type Subject,
} from '../subject.ts'
import { openSlowLink } from '../support/slow-link.ts'
import { ownCpuSeconds, peakResidentBytes } from '../support/processes.ts'
import { WarmClient } from '../support/warm-client.ts'

const SIDES = ['laptop', 'colleague', 'root'] as const
type Side = (typeof SIDES)[number]
type Cost = Readonly<Record<'elapsed' | 'laptop' | 'root' | 'objectCount', number>>
type Env = Readonly<Record<string, string>>

interface Project {
  readonly sources: string
  /** The laptops are 30 ms away with 20 Mbit/s. Otherwise, all hosts have 1 Gbit/s. */
  readonly isFar?: true
  /** The arguments of make, for a shell. */
  readonly goals: string
  /** The directories of the objects. */
  readonly outputs: string
  /** What the laptop's CPU time for misses is compared with. */
  readonly peer: 'distcc' | 'the preprocessor' | 'ccache'
}

const PROJECTS: Readonly<Record<string, Project>> = {
  linux: {
    sources: 'linux',
    goals: 'kernel/ fs/ mm/',
    outputs: 'kernel fs mm',
    peer: 'distcc',
  },
  llvm: {
    sources: 'llvm',
    goals: `CXXFLAGS="-O2 -g -fno-exceptions -DNDEBUG -Iinclude -ffile-prefix-map=$PWD=." $(ls *.cpp | head -n 24 | sed 's/cpp$/o/' | xargs)`,
    outputs: '.',
    peer: 'the preprocessor',
  },
  tinyconfig: {
    sources: 'linux',
    isFar: true,
    goals: 'KBUILD_BUILD_TIMESTAMP=@0 KBUILD_BUILD_VERSION=1',
    outputs: 'arch drivers fs init kernel lib mm security',
    peer: 'ccache',
  },
}

const ROUNDS = sized(3, 1)
const MANY_COUNT = 1_740
/** Linux's sources inside `#if 0`. mesh reads and sends all their headers, but the workers' compiles take no time. */
const MANY_COMPILES = String.raw`cd laptop; mkdir many; count=0
  for source in $(find kernel mm fs -name '*.c' | sort | head -n ${MANY_COUNT}); do
    printf '#if 0\n#include "%s"\n#endif\n' $source >many/$((count += 1)).c
  done
  export CPPFLAGS="-nostdinc -I. $(for top in arch/x86/include include; do echo -I$top -I$top/generated -I$top/uapi -I$top/generated/uapi; done | xargs)"
  ${MESH} make -s -j64 -f /dev/null $(seq -f many/%g.o ${MANY_COUNT})`

function openFastLink(): Hosts & Disposable {
  const lan = openLan({ hosts: 5, mbitPerS: 1000 })
  const hostOf = (at: number): Host => ({ within: lan.at(at), address: lan.address(at) })
  return {
    farm: hostOf(0),
    developer: hostOf(1),
    colleague: hostOf(2),
    workers: [3, 4].map(hostOf),
    [Symbol.dispose]: () => lan[Symbol.dispose](),
  }
}

async function measure(
  name: string,
  { sources, isFar, goals, outputs, peer }: Project,
  { signal, log }: Context,
): Promise<Figures> {
  const [projects, program] = [
    sized(process.env['MESH_LARGE_PROJECTS'], dirname(TINY.sources)),
    await findNginx(),
  ]
  if (projects === undefined)
    throw new Error('run bench/compile/large-projects.sh DIR, and set MESH_LARGE_PROJECTS=DIR')
  // A job copies the inputs that it has below /tmp.
  using top = mkdtempDisposableSync('/var/tmp/mesh-large-')
  const shell = async (
    script: string,
    within: readonly string[] = [],
    env: Env = {},
  ): Promise<string> => {
    const ended = await run('env', [...within, 'sh', '-ec', script], { cwd: top.path, env }, signal)
    if (ended.code !== 0) throw new Error(`${script} ended with ${ended.code}: ${ended.stderr}`)
    if (script.includes(MESH)) log(ended.stderr)
    return ended.stdout
  }
  // All tools stand in for the compiler in PATH, since another CC would make Linux configure itself again.
  await shell(`cp -a ${projects}/${sources} laptop; cp -a laptop colleague; mkdir remote
    for tool in distcc ccache; do mkdir $tool; for cc in gcc g++; do ln -s "$(command -v $tool)" $tool/$cc; done; done`)

  await using hosts = isFar ? await openSlowLink() : openFastLink()
  using accounts = new CpuAccounts(SIDES)
  await using distcc = await startDistcc({ hosts })
  if (distcc === undefined || program === undefined)
    throw new Error('the peers are missing: install distcc, ccache and nginx')
  await using nginx = await startNginx({
    ...hosts.farm,
    program,
    directory: join(top.path, 'remote'),
    scratch: join(top.path, 'nginx'),
    isWritable: true,
  })

  // A few objects of Linux record their directory.
  const expected: Partial<Record<Side, string>> = {}
  const build = async (
    title: string,
    side: Exclude<Side, 'root'>,
    make: string,
    env: Env = {},
  ): Promise<Cost> => {
    const objects = `cd ${side}; find ${outputs} -name '*.o'`
    await shell(`${objects} -delete`)
    const within = [
      ...accounts.within(side),
      ...(side === 'laptop' ? hosts.developer : hosts.colleague).within,
    ]
    const [laptop, root] = [accounts.seconds(side), accounts.seconds('root')]
    const ms = await timed(() => shell(`cd ${side}; ${make} -s ${goals}`, within, env))
    const cost = {
      elapsed: ms / 1000,
      laptop: accounts.seconds(side) - laptop,
      root: accounts.seconds('root') - root,
    }
    log(
      `${name}, ${title}: ${Object.entries(cost)
        .map(([part, seconds]) => `${part} ${seconds.toFixed(1)} s`)
        .join(', ')}`,
    )
    const sums = await shell(`${objects} | sort | xargs sha256sum`)
    if (title !== peer && sums !== (expected[side] ??= sums))
      throw new Error(`${title} gave other objects than the compiler`)
    return { ...cost, objectCount: sums.trim().split('\n').length }
  }
  const ccache = (title: string, side: Exclude<Side, 'root'>): Promise<Cost> =>
    build(`ccache, ${title}`, side, `PATH=${top.path}/ccache:$PATH make -j2`, {
      CCACHE_DIR: join(top.path, `ccache-${side}`),
      CCACHE_REMOTE_STORAGE: nginx.url,
    })
  const alone = await ccache('misses', 'laptop')
  const peerMisses = await (peer === 'distcc'
    ? build(peer, 'laptop', `PATH=${top.path}/distcc:$PATH make -j${distcc.jobs}`, {
        ...distcc.env,
        DISTCC_FALLBACK: '1',
        DISTCC_NO_REWRITE_CROSS: '1',
      })
    : peer === 'ccache'
      ? alone
      : build(peer, 'laptop', 'make -j2 CPPFLAGS=-E'))

  await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
  const { root, dev, workers } = await startSmallMesh(cluster, { hosts })
  accounts.move(root.pid, 'root')
  accounts.move(dev.pid, 'laptop')
  using resident = new WarmClient(dev)
  const envOf = (node: Daemon, client: WarmClient): Env => ({
    ...client.env,
    MESH_SOCKET: node.file.socket,
    MESH_CC_CACHE: join(top.path, `mesh-${node.name}`),
    MESH_CC_FALLBACK: '0',
  })
  const mesh = (title: string): Promise<Cost> =>
    build(`mesh, ${title}`, 'laptop', `${MESH} make -j`, envOf(dev, resident))
  const sharedHits = {
    async ccache(): Promise<Cost> {
      await shell('rm -rf ccache-colleague')
      return await ccache('shared hits', 'colleague')
    },
    async mesh(round: number): Promise<Cost> {
      const { within } = hosts.colleague
      const node = await joinHost(cluster, root, {
        name: `colleague-${round}`,
        role: 'client',
        within,
      })
      await using stack = new AsyncDisposableStack()
      stack.defer(() => node.stop())
      accounts.move(node.pid, 'colleague')
      const env = envOf(node, stack.use(new WarmClient(node)))
      return await build('mesh, shared hits', 'colleague', `${MESH} make -j`, env)
    },
  }
  const workerSeconds = (): number => workers.reduce((sum, { pid }) => sum + ownCpuSeconds(pid), 0)
  const idle = workerSeconds()
  const misses = await mesh('misses')
  const perCompile = (seconds: number): Figure =>
    figure((1000 * seconds) / misses.objectCount, 'ms')
  const onWorkers = perCompile(workerSeconds() - idle)
  const rounds: Figures[] = []
  for (let round = 0; round < ROUNDS; round++) {
    const first = round % 2 === 0 ? await sharedHits.ccache() : undefined
    const ours = await sharedHits.mesh(round)
    const theirs = first ?? (await sharedHits.ccache())
    rounds.push({
      [`${name}: shared hits, elapsed (peer: ccache with nginx)`]: compared(
        ours.elapsed,
        's',
        theirs.elapsed,
      ),
      [`${name}: shared hits, the laptop's CPU time (peer: ccache with nginx)`]: compared(
        ours.laptop,
        's',
        theirs.laptop,
      ),
    })
  }
  const [local, peerLocal] = [await mesh('local hits'), await ccache('local hits', 'laptop')]
  const peak = (): Figure =>
    figure(Math.max(...resident.pids.map(peakResidentBytes)) / 2 ** 20, 'MiB')
  const memory = { [`${name}: peak memory of the resident process`]: peak() }
  if (name === 'linux') {
    await shell(MANY_COMPILES, hosts.developer.within, envOf(dev, resident))
    memory[`${name}: peak memory after ${MANY_COUNT} more compiles`] = peak()
  }
  return {
    ...memory,
    [`${name}: misses, the laptop's CPU time (peer: ${peer})`]: compared(
      misses.laptop,
      's',
      peerMisses.laptop,
    ),
    ...(peer === 'distcc' && {
      [`${name}: misses, elapsed (peer: distcc)`]: compared(
        misses.elapsed,
        's',
        peerMisses.elapsed,
      ),
    }),
    [`${name}: a miss, the root's CPU time`]: perCompile(misses.root),
    [`${name}: a miss, the CPU time of the workers' daemons`]: onWorkers,
    ...pairedMediansOf(rounds),
    [`${name}: local hits, elapsed (peer: ccache)`]: compared(
      local.elapsed,
      's',
      peerLocal.elapsed,
    ),
  }
}

const SMALLEST: typeof PROJECTS = {
  tiny: { sources: basename(TINY.sources), goals: '', outputs: '.', peer: 'distcc' },
}

export const subject: Subject = {
  name: 'large',
  async run(context) {
    const figures = {}
    for (const [name, project] of Object.entries(sized(PROJECTS, SMALLEST)))
      if (isChosen(name)) Object.assign(figures, await measure(name, project, context))
    return figures
  },
}
