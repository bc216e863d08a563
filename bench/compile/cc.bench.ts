/**
 * `mesh cc` beside distcc in the cases that the benchmark `large` lacks: one edit 30 ms away, sources of one line, and
 * 200 slots. Each farm has two servers on this machine. CPU time is counted by cgroup, so the bench needs root.
 *
 * Each case has fresh daemons. `BENCH_CASES` chooses among `30 ms`, `one line` and `slots`.
 */
import { execFileSync } from 'node:child_process'
import { appendFile, chmod, mkdtempDisposable, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { openCluster, run } from '../../scripts/cluster.ts'
import { startSmallMesh, type Layout } from '../../scripts/small-mesh.ts'
import { MESH, PROGRAMS } from '../../test/support/programs.ts'
import { make, meshFarm, NO_FARM, startDistcc, type Farm } from './compile-farms.ts'
import { luaFrom, oneLiners, type Project } from './compile-projects.ts'
import { CpuAccounts } from '../support/cpu-accounts.ts'
import { openSlowLink } from '../support/slow-link.ts'
import { compared, figure, isChosen, pairedMedianOf, sized, timedFromNow } from '../subject.ts'
import type { Context, Figure, Figures, Subject } from '../subject.ts'

const TINY_SOURCES = sized(500, 2)
const EDITS = 7
/** After this pause, the request of the previous build is closed. */
const EDIT_PAUSE_MS = 700
const SLEEPERS = { slots: 200, jobs: 600, seconds: 2 }
const SIDES = ['developer', 'root', 'farm'] as const
type Side = (typeof SIDES)[number]
type Cost = Readonly<Record<Side | 'wall', number>>

interface Site extends Context {
  readonly directory: string
  readonly mesh: Farm
  readonly distcc: Farm
  /** Runs make on the developer's side, and returns wall and CPU seconds. */
  readonly costOfMake: (farm: Farm, cwd: string, args: readonly string[]) => Promise<Cost>
}

async function atNewSite(
  context: Context,
  layout: Layout,
  measure: (site: Site) => Promise<Figures>,
): Promise<Figures> {
  const { signal } = context
  using accounts = new CpuAccounts(SIDES)
  accounts.move(process.pid, 'farm')
  await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
  await using distcc = await startDistcc(layout)
  if (distcc === undefined) throw new Error('the peer is missing: install distcc')
  const { root, dev } = await startSmallMesh(cluster, layout)
  accounts.move(root.pid, 'root')
  accounts.move(dev.pid, 'developer')
  using mesh = meshFarm(cluster, dev)
  const atDesk = [...accounts.within('developer'), ...(layout.hosts?.developer.within ?? [])]
  const costOfMake: Site['costOfMake'] = async (farm, cwd, args) => {
    const before = SIDES.map((side) => accounts.seconds(side))
    const ms = await timedFromNow(
      make({ ...farm, within: [...atDesk, ...farm.within] }, cwd, args, signal),
    )
    const since = (side: Side): number =>
      accounts.seconds(side) - (before[SIDES.indexOf(side)] ?? 0)
    return {
      wall: ms / 1000,
      developer: since('developer'),
      root: since('root'),
      farm: since('farm'),
    }
  }
  return await measure({ ...context, directory: cluster.directory, mesh, distcc, costOfMake })
}

/** Returns a function that measures one clean build of the project. */
const builderOf =
  (site: Site, name: string, project: Project) =>
  async (title: string, farm: Farm, seed: number): Promise<Cost> => {
    const directory = join(site.directory, 'build')
    const cost = await site.costOfMake(
      farm,
      directory,
      await project.prepare(directory, farm.launcher, seed),
    )
    await rm(directory, { recursive: true })
    const parts = Object.entries(cost).map(([part, seconds]) => `${part} ${seconds.toFixed(2)} s`)
    site.log(`${name}, ${title}: ${parts.join(', ')}`)
    return cost
  }

async function fetchRedis({ directory, signal }: Site): Promise<string> {
  const fetched = await run(join(import.meta.dirname, '../redis/fetch.sh'), [directory], {}, signal)
  if (fetched.code !== 0) throw new Error(`no sources of redis: ${fetched.stderr}`)
  return join(directory, 'redis')
}

async function overSlowLink(site: Site): Promise<Figures> {
  const { mesh, distcc } = site
  const lua = luaFrom(await fetchRedis(site))
  const build = builderOf(site, '30 ms', lua)
  const first = await build('first', { ...mesh, jobs: 8 }, 0)
  const whole = await build('mesh', { ...mesh, jobs: 8 }, 1)
  const peer = await build('distcc', { ...distcc, jobs: 8 }, 1)

  const directory = join(site.directory, 'edited')
  const args = await lua.prepare(directory, '', 2)
  const byDefault = { ...mesh, env: { ...mesh.env, MESH_CC_FALLBACK: '', MESH_CC_LOCAL_CPUS: '' } }
  const wrapped = { ...byDefault, launcher: '', within: [MESH] }
  const seconds = new Map(
    [mesh, distcc, byDefault, wrapped, NO_FARM].map((farm): [Farm, number[]] => [farm, []]),
  )
  let editCount = 0
  for (let round = 0; round < EDITS; round += 1)
    for (const [farm, samples] of seconds) {
      await delay(EDIT_PAUSE_MS, undefined, { signal: site.signal })
      await appendFile(join(directory, 'lfunc.c'), `int edit${(editCount += 1)};\n`)
      const words = [...args, `CC=${farm.launcher}cc`, 'lfunc.o']
      samples.push((await site.costOfMake(farm, directory, words)).wall)
    }
  const edit = (farm: Farm, other: Farm): Figure =>
    pairedMedianOf(
      (seconds.get(farm) ?? []).map((one, at) => compared(one, 's', seconds.get(other)?.[at] ?? 0)),
    )
  return {
    '30 ms: one edited file, remote (peer: distcc)': edit(mesh, distcc),
    '30 ms: one edited file, by default (peer: the compiler)': edit(byDefault, NO_FARM),
    '30 ms: one edited file, under mesh make (peer: the compiler)': edit(wrapped, NO_FARM),
    '30 ms: whole project (peer: distcc)': compared(whole.wall, 's', peer.wall),
    '30 ms: whole project, fresh daemons (peer: distcc)': compared(first.wall, 's', peer.wall),
  }
}

async function oneLine(site: Site): Promise<Figures> {
  const build = builderOf(site, 'one line', oneLiners(TINY_SOURCES))
  const first = await build('first', { ...site.mesh, jobs: 32 }, 0)
  const mesh = await build('mesh', { ...site.mesh, jobs: 32 }, 1)
  const local = await build('local', NO_FARM, 1)
  const distcc = await build('distcc', site.distcc, 1)
  const rate = (ours: Cost, peer: Cost): Figure =>
    compared(TINY_SOURCES / ours.wall, '/s', TINY_SOURCES / peer.wall)
  const each = (side: Side): Figure => figure((mesh[side] * 1000) / TINY_SOURCES, 'ms')
  return {
    'sources of one line (peer: make -j2)': rate(mesh, local),
    'sources of one line (peer: distcc)': rate(mesh, distcc),
    'sources of one line, fresh daemons (peer: make -j2)': rate(first, local),
    'CPU time for each, root': each('root'),
    'CPU time for each, developer': each('developer'),
  }
}

/**
 * The mean number of sleeping compilers over a whole build, including its start and its end. A plug-in sleeps for mesh,
 * which sends no wrappers, and a wrapper for distcc, which refuses plug-ins.
 */
async function busySlots(site: Site): Promise<Figures> {
  const { slots, jobs, seconds } = SLEEPERS
  await using tools = await mkdtempDisposable('/var/tmp/mesh-sleep-')
  await chmod(tools.path, 0o755)
  const [plugin, wrapper] = [join(tools.path, 'sleep.so'), join(tools.path, 'sleep-cc')]
  execFileSync('cc', ['-shared', '-fPIC', '-xc', '-', '-o', plugin], {
    input: `#include <unistd.h>\nint plugin_is_GPL_compatible;\nint plugin_init(void) { return sleep(${seconds}); }\n`,
  })
  const script = `#!/bin/sh\ncase " $* " in *" -E "*) ;; *) sleep ${seconds} ;; esac\nexec gcc "$@"\n`
  await writeFile(wrapper, script, { mode: 0o755 })
  const busy = async (title: string, farm: Farm, compiler: string): Promise<number> => {
    await builderOf(site, 'slots, warm-up', oneLiners(4, compiler))(title, farm, 0)
    const build = builderOf(site, 'slots', oneLiners(jobs, compiler))
    return (jobs * seconds) / (await build(title, { ...farm, jobs: slots }, 1)).wall
  }
  const mesh = await busy('mesh', site.mesh, `gcc -fplugin=${plugin}`)
  const distcc = await busy('distcc', site.distcc, wrapper)
  return { 'busy slots with jobs that sleep 2 s (peer: distcc)': compared(mesh, 'slots', distcc) }
}

/** A worker offers no more CPUs than it sees, so these workers see more than the machine has. */
function largeWorkers(cpus: number): Layout {
  const script = `process.getBuiltinModule('os').availableParallelism=()=>${cpus}`
  return { cpus, within: ['env', `NODE_OPTIONS=--import=data:text/javascript,${script}`] }
}

export const subject: Subject = {
  name: 'cc',
  async run(context) {
    const cases: Record<string, () => Promise<Figures>> = {
      async '30 ms'() {
        await using hosts = await openSlowLink()
        return await atNewSite(context, { hosts }, overSlowLink)
      },
      'one line': () => atNewSite(context, {}, oneLine),
      slots: () => atNewSite(context, largeWorkers(SLEEPERS.slots / 2), busySlots),
    }
    const figures = {}
    for (const [name, measure] of Object.entries(cases))
      if (isChosen(name) && sized(true, name === 'one line'))
        Object.assign(figures, await measure())
    return figures
  },
}
