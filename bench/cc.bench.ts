/**
 * `mesh cc` beside distcc, distcc with pump, and ccache, on LevelDB (C++) and redis (C). Each farm has two servers of one
 * job, and all of them share the CPUs of this machine. CPU time is counted by cgroup, so the bench needs root.
 *
 * The ceiling is the CPU time of a local build ÷ the CPU time that stays on the developer's side: the speed-up of an
 * endless farm. That side is make, the links, the launchers, the resident client and the developer's daemon.
 */
import { cp, mkdir, readFile, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { writeMakefile } from '../examples/leveldb/makefile.ts'
import { openCluster, run } from '../scripts/cluster.ts'
import { startSmallMesh } from '../scripts/small-mesh.ts'
import { PROGRAMS } from '../test/support/programs.ts'
import { make, meshFarm, NO_FARM, startDistcc, withPump, type Farm } from './compile-farms.ts'
import { CpuAccounts } from './cpu-accounts.ts'
import { compared, figure, mean, median, timed } from './subject.ts'
import type { Context, Figure, Subject } from './subject.ts'

const ROUNDS = { quick: 1, long: 3 }
const CACHED_ROUNDS = 3
const TINY_SOURCES = 500
const SIDES = ['developer', 'root', 'farm'] as const
type Side = (typeof SIDES)[number]
type Cost = Readonly<Record<Side | 'wall', number>>

interface Project {
  /** Lays the sources out, and returns the arguments of make. Another seed gives other objects. */
  prepare(directory: string, launcher: string, seed: number): Promise<string[]>
}

const leveldb: Project = {
  async prepare(directory, launcher, seed) {
    await mkdir(directory)
    await writeMakefile(directory)
    const makefile = join(directory, 'Makefile')
    const text = await readFile(makefile, 'utf8')
    await writeFile(
      makefile,
      text.replaceAll('/usr/bin/c++', `${launcher}/usr/bin/c++ -frandom-seed=${seed}`),
    )
    return []
  },
}

const redisFrom = (sources: string): Project => ({
  async prepare(directory, launcher, seed) {
    await cp(sources, directory, { recursive: true, preserveTimestamps: true })
    return [
      'MALLOC=libc',
      'OPT=-O2',
      `CC=${launcher}cc -frandom-seed=${seed}`,
      'SOURCE_DATE_EPOCH=1',
    ]
  },
})

const tiny: Project = {
  async prepare(directory, launcher, seed) {
    await mkdir(directory)
    const names = Array.from({ length: TINY_SOURCES }, (_, at) => `s${at}`)
    for (const name of names)
      await writeFile(join(directory, `${name}.c`), `int ${name} = ${seed};\n`)
    await writeFile(join(directory, 'Makefile'), `all: ${names.join('.o ')}.o\n`)
    return [`CC=${launcher}cc`]
  },
}

class Builds {
  readonly #accounts: CpuAccounts<Side>
  readonly #directory: string
  readonly #context: Context

  constructor(accounts: CpuAccounts<Side>, directory: string, context: Context) {
    this.#accounts = accounts
    this.#directory = directory
    this.#context = context
  }

  /** Seconds of one build from nothing. */
  async cost(title: string, project: Project, farm: Farm, seed: number): Promise<Cost> {
    const accounts = this.#accounts
    const args = await project.prepare(this.#directory, farm.launcher, seed)
    const within = [...accounts.within('developer'), ...farm.within]
    const before = SIDES.map((side) => accounts.seconds(side))
    const ms = await timed(() =>
      make({ ...farm, within }, this.#directory, args, this.#context.signal),
    )
    const [developer = 0, root = 0, others = 0] = SIDES.map(
      (side, at) => accounts.seconds(side) - (before[at] ?? 0),
    )
    await rm(this.#directory, { recursive: true })
    const cost = { wall: ms / 1000, developer, root, farm: others }
    const parts = Object.entries(cost).map(([name, seconds]) => `${name} ${seconds.toFixed(2)} s`)
    this.#context.log(`${title}: ${parts.join(', ')}`)
    return cost
  }
}

type Farms = Readonly<Record<'mesh' | 'distcc' | 'pump' | 'ccache', Farm>>

async function figuresOf(
  builds: Builds,
  {
    name,
    project,
    farms,
    rounds,
  }: { name: string; project: Project; farms: Farms; rounds: number },
): Promise<Record<string, Figure>> {
  const costs = new Map<string, Cost[]>()
  const measure = async (kind: string, farm: Farm, seed: number): Promise<void> => {
    costs.set(kind, [
      ...(costs.get(kind) ?? []),
      await builds.cost(`${name}, ${kind}`, project, farm, seed),
    ])
  }
  const { mesh, distcc, pump, ccache } = farms
  for (let seed = 1; seed <= rounds; seed += 1)
    for (const [kind, farm] of Object.entries({ local: NO_FARM, mesh, distcc, pump }))
      await measure(kind, farm, seed)
  await measure('ccache, filling', ccache, rounds)
  for (let round = 0; round < CACHED_ROUNDS; round += 1) {
    await measure('mesh, cached', { ...mesh, jobs: ccache.jobs }, rounds)
    await measure('ccache, cached', ccache, rounds)
  }
  const all = (kind: string, part: keyof Cost): number[] =>
    (costs.get(kind) ?? []).map((cost) => cost[part])
  const ceiling = (kind: string): number =>
    mean(all('local', 'developer')) / mean(all(kind, 'developer'))
  return {
    [`${name}: ceiling (peer: distcc)`]: compared(ceiling('mesh'), '×', ceiling('distcc')),
    [`${name}: ceiling (peer: distcc with pump)`]: compared(ceiling('mesh'), '×', ceiling('pump')),
    [`${name}: cold, wall (peer: distcc)`]: compared(
      mean(all('mesh', 'wall')),
      's',
      mean(all('distcc', 'wall')),
    ),
    [`${name}: cold, CPU time of the farm (peer: distcc)`]: compared(
      mean(all('mesh', 'farm')),
      's',
      mean(all('distcc', 'farm')),
    ),
    [`${name}: cached, wall (peer: ccache)`]: compared(
      median(all('mesh, cached', 'wall')),
      's',
      median(all('ccache, cached', 'wall')),
    ),
  }
}

export const subject: Subject = {
  name: 'cc',
  async run(context) {
    const { signal, scale } = context
    using accounts = new CpuAccounts(SIDES)
    accounts.move(process.pid, 'farm')
    await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
    const fetched = await run(
      join(import.meta.dirname, 'redis/fetch.sh'),
      [cluster.directory],
      {},
      signal,
    )
    if (fetched.code !== 0) throw new Error(`no sources of redis: ${fetched.stderr}`)
    const { root, dev } = await startSmallMesh(cluster)
    accounts.move(root.pid, 'root')
    accounts.move(dev.pid, 'developer')
    using mesh = meshFarm(cluster, dev)
    await using distcc = await startDistcc()
    if (distcc === undefined)
      throw new Error('the peers are missing: install distcc, distcc-pump and ccache')
    const ccache = {
      ...NO_FARM,
      launcher: 'ccache ',
      env: { CCACHE_DIR: join(cluster.directory, 'ccache') },
    }
    const farms = { mesh, distcc, pump: withPump(distcc), ccache }
    const builds = new Builds(accounts, join(cluster.directory, 'build'), context)

    // These builds send the compilers to the workers, and let V8 compile the code of the daemons.
    await builds.cost('first build in C', tiny, mesh, 0)
    await builds.cost('first build in C++', leveldb, mesh, 0)
    const onMesh = await builds.cost('one line each, mesh', tiny, { ...mesh, jobs: 32 }, 1)
    const alone = await builds.cost('one line each, local', tiny, NO_FARM, 1)
    const rounds = ROUNDS[scale]
    const redis = redisFrom(join(cluster.directory, 'redis'))
    const each = (side: Side): Figure => figure((onMesh[side] * 1000) / TINY_SOURCES, 'ms')
    return {
      ...(await figuresOf(builds, { name: 'LevelDB', project: leveldb, farms, rounds })),
      ...(await figuresOf(builds, { name: 'redis', project: redis, farms, rounds })),
      'sources of one line (peer: make -j2)': compared(
        TINY_SOURCES / onMesh.wall,
        '/s',
        TINY_SOURCES / alone.wall,
      ),
      'CPU time for each, root': each('root'),
      'CPU time for each, developer': each('developer'),
    }
  },
}
