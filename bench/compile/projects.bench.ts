/**
 * Real projects under `mesh with`, with a worker of two CPUs. Each is built without mesh, and with default settings. Then
 * it is built with `map-paths` and without idle local CPUs, as in CI, and so again by a colleague with another home
 * directory, path and locale. Needs real-projects.sh. BENCH_CASES chooses by the way of building, such as `meson`.
 */
import { mkdirSync, mkdtempDisposableSync, writeFileSync } from 'node:fs'
import { basename, dirname, join } from 'node:path'
import { z } from 'zod'
import { lastJson, openCluster, run, type Cluster, type Daemon } from '../../scripts/cluster.ts'
import { startSmallMesh } from '../../scripts/small-mesh.ts'
import { CHECKOUT_FILE, MAP_SETTING } from '../../src/compile/local/path-map.ts'
import { BuildReport } from '../../src/wire/jobs/build-report.ts'
import { MESH, PROGRAMS } from '../../test/support/programs.ts'
import {
  compared,
  figure,
  isChosen,
  sized,
  timed,
  type Context,
  type Figure,
  type Figures,
  type Subject,
} from '../subject.ts'
import { CpuAccounts } from '../support/cpu-accounts.ts'
import { WarmClient } from '../support/warm-client.ts'
import { TINY } from '../farm/projects.ts'
import { REAL_PROJECTS, type RealProject } from './real-projects.ts'

const Summary = z.object({ build: BuildReport })
const LogLine = z.object({ atWallMs: z.number(), spanMs: z.number() })

interface Site extends Context {
  readonly cluster: Cluster
  readonly node: Daemon
  readonly top: string
}

interface Built {
  readonly ms: number
  /** The CPU time of the build tool, its commands and mesh's client. */
  readonly cpuSeconds: number
  readonly products: string
  readonly report: BuildReport | undefined
  readonly mostAtOnce: number
}

interface User {
  readonly name: string
  readonly hasMesh: boolean
  readonly mapsPaths?: boolean
  readonly locale?: string
}

async function build(site: Site, project: RealProject, user: User): Promise<Built> {
  const { sources, configure = 'true', jobs = '', products = '*.o' } = project
  const home = join(site.top, user.name)
  const checkout = join(home, sources)
  mkdirSync(home, { recursive: true })
  using accounts = new CpuAccounts(['build'])
  using resident = new WarmClient(site.cluster)
  const env = {
    ...resident.env,
    HOME: home,
    LANG: user.locale ?? 'C.UTF-8',
    // The pinned Node of mesh has no headers for node-gyp.
    PATH: '/usr/sbin:/usr/bin:/sbin:/bin',
    // meson would use an installed ccache, but only without mesh.
    CCACHE_DISABLE: '1',
    MESH_SOCKET: site.node.file.socket,
    MESH_CC_LOCAL_CPUS: user.mapsPaths ? '0' : '',
  }
  const shell = async (script: string, cwd = checkout): Promise<string> => {
    const words = [...accounts.within('build'), 'sh', '-ec', script]
    const { code, stdout, stderr } = await run('env', words, { cwd, env }, site.signal)
    if (code !== 0) throw new Error(`${script} ended with ${code}: ${stdout}${stderr}`)
    return stdout
  }
  await shell(`rm -rf ./* .cache; cp -a "${sourcesDirectory()}/${sources}" .`, home)
  if (user.mapsPaths) writeFileSync(join(checkout, CHECKOUT_FILE), MAP_SETTING)
  await shell(user.hasMesh ? `${MESH} with -- ${configure}` : configure)
  const startSeconds = accounts.seconds('build')
  let stdout = ''
  const ms = await timed(async () => {
    const command = user.hasMesh
      ? `${project.meshVariables ?? ''} ${MESH} with --json -- ${project.build} ${jobs && !project.meshVariables ? '-j' : ''}`
      : `${project.build} ${jobs}`
    stdout = await shell(command)
  })
  const cpuSeconds = accounts.seconds('build') - startSeconds
  const lines = await shell('cat ~/.cache/mesh/cc/builds/* 2>/dev/null || true')
  const summary = user.hasMesh
    ? Summary.parse(lastJson({ code: 0, stdout, stderr: '' }))
    : undefined
  if (summary) site.log(`${sources}, ${user.name}: ${describe(summary.build)}`)
  return {
    ms,
    cpuSeconds,
    report: summary?.build,
    mostAtOnce: mostAtOnceIn(lines),
    products: await shell(
      `find . -name '${products}' ! -path '*/_CMakeLTOTest-*' ! -path '*conf_check*' | LC_ALL=C sort | xargs sha256sum`,
    ),
  }
}

const describe = ({ counts, local, tied = [] }: BuildReport): string =>
  JSON.stringify([
    counts,
    ...[local, tied].map((all) => all.map(({ reason, count }) => `${count} ${reason}`)),
  ])

/** Returns the largest number of compiles that were in mesh at one time, by the lines of build logs. */
function mostAtOnceIn(lines: string): number {
  const spans = lines
    .split('\n')
    .flatMap((line) => LogLine.safeParse(JSON.parse(line || '0')).data ?? [])
  const countAt = (ms: number): number =>
    spans.filter(({ atWallMs, spanMs }) => atWallMs - spanMs < ms && ms <= atWallMs).length
  return Math.max(0, ...spans.map(({ atWallMs }) => countAt(atWallMs)))
}

function sourcesDirectory(): string {
  const directory = sized(process.env['MESH_REAL_PROJECTS'], dirname(TINY.sources))
  if (directory === undefined)
    throw new Error('run bench/compile/real-projects.sh DIR, and set MESH_REAL_PROJECTS=DIR')
  return directory
}

async function measure(site: Site, project: RealProject): Promise<Figures> {
  const alone = await build(site, project, { name: 'ann', hasMesh: false })
  const first = await build(site, project, { name: 'ann', hasMesh: true })
  const mapped = await build(site, project, { name: 'ann', hasMesh: true, mapsPaths: true })
  const colleague = { name: 'jörg@2', hasMesh: true, mapsPaths: true, locale: 'C' }
  const shared = await build(site, project, colleague)
  if (first.products !== alone.products)
    throw new Error(`${project.sources} has other products:\n${alone.products}\n${first.products}`)
  const { counts, timing } = first.report ?? {}
  const byWorkers = (mapped.report?.counts.remote ?? 0) + (mapped.report?.counts.remoteHit ?? 0)
  const figures: Record<string, Figure> = {
    'compiles that reached mesh': figure(
      Object.values(counts ?? {}).reduce((a, b) => a + b, 0),
      'compiles',
    ),
    'most at once': figure(first.mostAtOnce, 'compiles'),
    elapsed: compared(first.ms / 1000, 's', alone.ms / 1000),
    "a colleague's CPU time": compared(shared.cpuSeconds, 's', alone.cpuSeconds),
  }
  if (timing?.untimed === 0)
    figures['estimate without mesh'] = compared(
      timing.estimatedAloneMs.max / 1000,
      's',
      alone.ms / 1000,
    )
  if (byWorkers > 0)
    figures["a colleague's hits of what workers compiled"] = figure(
      Math.min(100, (100 * (shared.report?.counts.remoteHit ?? 0)) / byWorkers),
      '%',
    )
  return figures
}

const SMALLEST = {
  cmake: {
    sources: basename(TINY.sources),
    configure: 'cmake -B out',
    build: 'cmake --build out',
    jobs: '-j2',
  },
}

export const subject: Subject = {
  name: 'projects',
  async run(context) {
    // A job copies the inputs that it has below /tmp.
    using top = mkdtempDisposableSync('/var/tmp/mesh-projects-')
    await using cluster = await openCluster('mesh-bench', { ...context, programs: PROGRAMS })
    const { dev } = await startSmallMesh(cluster, { workerCount: 1, cpus: 2 })
    const site = { ...context, cluster, node: dev, top: top.path }
    const figures: Record<string, Figure> = {}
    for (const [name, project] of Object.entries(sized(REAL_PROJECTS, SMALLEST)).filter(([one]) =>
      isChosen(one),
    ))
      for (const [what, value] of Object.entries(await measure(site, project)))
        figures[`${name}: ${what}`] = value
    return figures
  },
}
