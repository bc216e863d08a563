/** One project on one new farm: a build on workers that have never seen it, and the builds that follow. */
import { chmodSync, existsSync, mkdtempDisposableSync } from 'node:fs'
import { setTimeout as delay } from 'node:timers/promises'
import { run } from '../../scripts/cluster.ts'
import { recordBuild } from './record-build.ts'
import { mean, sized, timed, type Context } from '../subject.ts'
import { CpuAccounts } from '../support/cpu-accounts.ts'
import { ownCpuSeconds, peakResidentBytes } from '../support/processes.ts'
import { sourcesOf, type Project, type Step, type Task } from './projects.ts'
import { SlowHosts } from './slow-hosts.ts'
import type { StartTool, Tool } from './tools.ts'

const IDLE_SAMPLE_MS = sized(3_000, 100)
/** Neither mesh nor ccache trusts the times of a file that has only just changed. */
const THINK_MS = sized(2_500, 0)
/** A worker with less than this share of the workers' mean CPU time has been left out of a clean build. */
const IDLE_SHARE = 0.1
/** Gives each worker the compiler, by compiles that include no header. */
const WARM_UP = `mkdir warm; cd warm
  for at in $(seq ${sized(24, 1)}); do echo "int a$at;" >c$at.c; echo "int a$at;" >x$at.cc; echo "all: c$at.o x$at.o"; done >Makefile`

/** CPU seconds of a host, and the part that mesh's daemon has used. */
interface HostCost {
  readonly all: number
  readonly daemon: number
}

export interface BuildCost {
  /** Scaled to hosts with a whole core each. */
  readonly elapsedSeconds: number
  /** The configuration before the first step. It runs one process at a time, so it is timed on a whole core. */
  readonly configureSeconds: number
  readonly hosts: ReadonlyMap<string, HostCost>
  /** The CPU time that idle daemons would have used meanwhile. Their timers do not slow down with the hosts. */
  readonly timerSeconds: number
  readonly peakBytes: { readonly resident: number; readonly daemon: number }
  readonly objects: string
  /** Why the build says nothing about the tool, if so. */
  readonly fault: string | undefined
}

export interface Trial extends Context {
  readonly project: Project
  /** The place of the sources. Objects record it, so it is the same for all tools. */
  readonly checkout: string
}

export interface Farm {
  readonly start: StartTool
  readonly machineCount: number
  readonly steps: readonly Step[]
  /** If set, one worker has a third of the speed, and another one is killed after this scaled time. */
  readonly crashAfterSeconds?: number | undefined
}

export async function shell(
  { checkout, signal }: Trial,
  script: string,
  within: readonly string[] = [],
  env: Tool['env'] = {},
): Promise<string> {
  const ended = await run('env', [...within, 'sh', '-ec', script], { cwd: checkout, env }, signal)
  if (ended.code !== 0)
    throw new Error(`${script} ended with ${ended.code}: ${ended.stdout}${ended.stderr}`)
  return ended.stdout
}

const copySources = (trial: Trial): Promise<string> =>
  shell(trial, `find . -mindepth 1 -delete; cp -a ${sourcesOf(trial.project)}/. .`)

/** Leaves out cmake's probes for LTO, to which gcc gives random symbols. */
const objectsOf = (trial: Trial, task?: Task): Promise<string> =>
  shell(
    trial,
    task?.result ??
      `find ${trial.project.outputs} -name '*.o' ! -path '*/_CMakeLTOTest-*' | sort | xargs sha256sum`,
  )

export interface Alone {
  readonly cpuSeconds: number
  readonly objects: string
}

/** Runs the task, or the build, without any tool on both cores, which are then as crowded as under a farm. */
export async function runAlone(trial: Trial, task?: Task): Promise<Alone> {
  using accounts = new CpuAccounts(['alone'])
  await shell(trial, `${task?.command ?? trial.project.build} -j2`, accounts.within('alone'))
  return { cpuSeconds: accounts.seconds('alone'), objects: await objectsOf(trial, task) }
}

export async function buildAlone(trial: Trial): Promise<Alone> {
  await copySources(trial)
  await shell(trial, trial.project.configure)
  return await runAlone(trial)
}

export async function buildOnFarm(trial: Trial, farm: Farm): Promise<Map<string, BuildCost>> {
  const { project, signal, log } = trial
  await using stack = new AsyncDisposableStack()
  const directory = stack.use(mkdtempDisposableSync('/var/tmp/mesh-farm-')).path
  chmodSync(directory, 0o777)
  const hosts = stack.use(new SlowHosts(farm.machineCount))
  const [tool] = await Promise.all([
    farm.start({ hosts, directory, stack, signal }),
    copySources(trial),
  ])
  const onLaptop = (script: string): Promise<string> =>
    shell(trial, script, hosts.laptop.within, tool.env)
  await onLaptop(
    `cd ${directory}; ${WARM_UP}; MESH_CC_LOCAL_CPUS=0 ${tool.build('make -s CC=gcc')}`,
  )
  const configureMs = await timed(() =>
    onLaptop(tool.configure?.(project.configure) ?? project.configure),
  )

  const costs = new Map<string, BuildCost>()
  const crashAfterMs = farm.crashAfterSeconds && (1000 * farm.crashAfterSeconds) / hosts.speed
  let idleRate: number | undefined
  for (const { name: phase, task, prepare = ':', isAfterPause } of farm.steps) {
    await shell(trial, prepare, [], tool.env)
    if (isAfterPause) tool.resident?.[Symbol.dispose]()
    idleRate ??= tool.daemons ? await idleRateOf(hosts, tool) : 0
    await delay(THINK_MS)
    using slow = new DisposableStack()
    slow.use(hosts.slowDown(crashAfterMs === undefined ? {} : { w2: 1 / 3 }))
    if (crashAfterMs !== undefined)
      slow.use(setTimeout(() => hosts.machines.at(-1)?.crash(), crashAfterMs))
    const used = meterOf(hosts, tool)
    log(`${phase}: started`)
    let messages = ''
    const line = ((task?.isHarness && tool.test) || tool.build)(task?.command ?? project.build)
    const ms = await timed(async () => (messages = await onLaptop(`${line} 2>&1 >/dev/null`)))
    const spent = used()
    log(messages)
    const isFirst = costs.size === 0 && crashAfterMs === undefined
    if (isFirst && tool.resident && process.env['BENCH_RECORD'] === '1')
      recordBuild(trial, tool, hosts.speed)
    const peakOf = (pids: Iterable<number> = []): number =>
      Math.max(0, ...[...pids].filter(isAlive).map(peakResidentBytes))
    costs.set(phase, {
      elapsedSeconds: (ms / 1000) * hosts.speed,
      configureSeconds: configureMs / 1000,
      hosts: spent,
      fault:
        /^(?:ICECC|distcc)\[.*(?:error|fail|local).*/im.exec(messages)?.[0] ??
        (isFirst ? idleWorkerIn(spent) : undefined),
      timerSeconds: (ms / 1000) * idleRate,
      peakBytes: { resident: peakOf(tool.resident?.pids), daemon: peakOf(tool.daemons?.values()) },
      objects: await objectsOf(trial, task),
    })
  }
  return costs
}

function idleWorkerIn(hosts: ReadonlyMap<string, HostCost>): string | undefined {
  const workers = [...hosts].filter(([name]) => name !== 'laptop')
  const least = IDLE_SHARE * mean(workers.map(([, { all }]) => all))
  const [name] = workers.find(([, { all, daemon }]) => all - daemon < least) ?? []
  return name && `${name} stayed idle`
}

const isAlive = (pid: number): boolean => existsSync(`/proc/${pid}`)

/** Returns a function that says what each host has used since this call. */
function meterOf({ laptop, machines }: SlowHosts, { daemons }: Tool): () => Map<string, HostCost> {
  const meters = [laptop, ...machines].map((host) => {
    const pid = daemons?.get(host.name)
    const ofDaemon = (): number => (pid !== undefined && isAlive(pid) ? ownCpuSeconds(pid) : 0)
    const [all, daemon] = [host.cpuSeconds(), ofDaemon()]
    return (): [string, HostCost] => [
      host.name,
      { all: host.cpuSeconds() - all, daemon: Math.max(0, ofDaemon() - daemon) },
    ]
  })
  return () => new Map(meters.map((read) => read()))
}

/** The CPU seconds that all idle hosts use in a second. The first sample may still hold work of the last build. */
async function idleRateOf(hosts: SlowHosts, tool: Tool): Promise<number> {
  const sample = async (): Promise<number[]> => {
    const used = meterOf(hosts, tool)
    await delay(IDLE_SAMPLE_MS)
    return Array.from(used().values(), ({ all }) => (1000 * all) / IDLE_SAMPLE_MS)
  }
  const [first, second] = [await sample(), await sample()]
  return first.reduce((sum, rate, at) => sum + Math.min(rate, second[at] ?? rate), 0)
}
