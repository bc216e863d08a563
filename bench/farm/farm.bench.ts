/**
 * How much sooner a build ends with 2, 4 and 8 emulated machines: by mesh with its default settings, by icecream and by
 * distcc. Needs root, the peers, newer-distcc.sh for the pump mode, and the sources of large-projects.sh.
 * All cases take hours, so BENCH_CASES chooses among names such as `Linux, 8 machines, first use, icecream`.
 * `a day` is a series of builds of TagLib beside ccache with icecream. `--long` gives three rounds, in which the tools'
 * order alternates, and the median and range of their ratios. A round is repeated if a peer fails or leaves a worker idle.
 */
import { existsSync, mkdtempDisposableSync } from 'node:fs'
import {
  compared,
  figure,
  isChosen,
  sized,
  type Figure,
  type Figures,
  type Subject,
} from '../subject.ts'
import { buildAlone, type Alone, type BuildCost, type Farm, type Trial } from './farm-run.ts'
import { DAY, edit, PROJECTS, TINY, type Project } from './projects.ts'
import { inRounds, runRound } from './rounds.ts'
import {
  startCcacheWithIcecream,
  startDistcc,
  startIcecream,
  startMesh,
  startPump,
  type StartTool,
} from './tools.ts'

const MACHINE_COUNTS = sized([8, 4, 2], [1])
const FAULTY = 'mesh with a slow and a killed worker'
const TOOLS = {
  icecream: startIcecream,
  distcc: startDistcc,
  pump: startPump,
  mesh: startMesh(''),
  'mesh without local compiles': startMesh('0'),
  [FAULTY]: startMesh(''),
}
/** CI does not install icecream, whose package starts a daemon that broadcasts. */
const SMALLEST = {
  ...(existsSync('/usr/bin/icecc') && { icecream: startCcacheWithIcecream }),
  distcc: startDistcc,
  mesh: TOOLS['mesh without local compiles'],
}

function figuresOf(
  cost: BuildCost,
  icecream: BuildCost | undefined,
  alone: Alone | undefined,
): Figures {
  const seconds = (read: (one: BuildCost) => number): Figure =>
    icecream === undefined ? figure(read(cost), 's') : compared(read(cost), 's', read(icecream))
  const daemonSeconds = cost.hosts.values().reduce((sum, { daemon }) => sum + daemon, 0)
  const figures: Record<string, Figure> = {
    elapsed: seconds(({ elapsedSeconds }) => elapsedSeconds),
    "the laptop's CPU time": seconds(({ hosts }) => hosts.get('laptop')?.all ?? 0),
    ...(alone && { 'speed-up': figure(alone.cpuSeconds / cost.elapsedSeconds, '×') }),
    ...(daemonSeconds > 0 && {
      "the daemons' CPU time": figure(daemonSeconds, 's'),
      'of that, timers of idle daemons': figure(cost.timerSeconds, 's'),
      'peak memory of the resident process': figure(cost.peakBytes.resident / 2 ** 20, 'MiB'),
      'peak memory of a daemon': figure(cost.peakBytes.daemon / 2 ** 20, 'MiB'),
    }),
  }
  for (const [host, { all, daemon }] of cost.hosts) {
    if (host === 'laptop') continue
    figures[`${host} compiling`] = figure((100 * (all - daemon)) / cost.elapsedSeconds, '%')
    if (daemon > 0)
      figures[`${host} in its daemon`] = figure((100 * daemon) / cost.elapsedSeconds, '%')
  }
  return figures
}

async function measureFarm(
  trial: Trial,
  {
    name,
    machineCount,
    round,
  }: { readonly name: string; readonly machineCount: number; readonly round: number },
  getAlone: () => Promise<Alone>,
): Promise<Figures> {
  const titleOf = (step: string, tool: string): string =>
    `${name}, ${machineCount} machines, ${step}, ${tool}`
  const all = [
    { name: 'first use' },
    { name: 'edited header', prepare: edit(trial.project.header) },
  ]
  const farms = new Map<string, Farm>()
  for (const [tool, start] of Object.entries(sized<Record<string, StartTool>>(TOOLS, SMALLEST))) {
    const offered = tool !== FAULTY ? all : all.slice(0, machineCount > 2 ? 1 : 0)
    // An edit needs the build before it.
    const steps = offered.slice(
      0,
      offered.findLastIndex((step) => isChosen(titleOf(step.name, tool))) + 1,
    )
    if (steps.length === 0) continue
    // A build takes about one and a half times its ideal, so this is near its middle.
    const crashAfterSeconds =
      tool === FAULTY ? (0.75 * (await getAlone()).cpuSeconds) / machineCount : undefined
    farms.set(tool, { start, machineCount, steps, crashAfterSeconds })
  }
  if (farms.size === 0) return {}
  const alone = await getAlone()
  const costs = await runRound(trial, farms, { round, alone })
  const figures: Record<string, Figure> = {}
  for (const [tool, ofTool] of costs)
    for (const [step, cost] of ofTool) {
      const peer =
        tool === FAULTY || tool === 'icecream' ? undefined : costs.get('icecream')?.get(step)
      for (const [what, value] of Object.entries(
        figuresOf(cost, peer, step === 'first use' ? alone : undefined),
      ))
        figures[`${titleOf(step, tool)}: ${what}`] = value
    }
  return figures
}

async function measureDay(trial: Trial, round: number, alone: Alone): Promise<Figures> {
  const farmOf = (start: Farm['start']): Farm => ({ start, machineCount: 8, steps: DAY })
  const farms = new Map([
    ['peer', farmOf(startCcacheWithIcecream)],
    ['mesh', farmOf(TOOLS.mesh)],
  ])
  const costs = await runRound(trial, farms, { round, alone })
  const figures = [...(costs.get('mesh') ?? [])].flatMap(([step, cost]) =>
    Object.entries(figuresOf(cost, costs.get('peer')?.get(step), undefined))
      .filter(([, { peer }]) => peer !== undefined)
      .map(([what, value]) => [`a day, ${step}: ${what}`, value]),
  )
  return Object.fromEntries(figures)
}

export const subject: Subject = {
  name: 'farm',
  async run(context) {
    // A job copies the inputs that it has below /tmp.
    using checkout = mkdtempDisposableSync('/var/tmp/mesh-checkout-')
    const figures = {}
    const add = async (measure: (round: number) => Promise<Figures>): Promise<void> =>
      void Object.assign(figures, await inRounds(context, measure))
    for (const [name, project] of Object.entries(
      sized<Record<string, Project>>(PROJECTS, { tiny: TINY }),
    )) {
      const trial = { ...context, project, checkout: checkout.path }
      let alone: Promise<Alone> | undefined
      const getAlone = (): Promise<Alone> => (alone ??= buildAlone(trial))
      for (const machineCount of MACHINE_COUNTS)
        await add((round) => measureFarm(trial, { name, machineCount, round }, getAlone))
      if (project === PROJECTS['short C++'] && isChosen('a day'))
        await add(async (round) => await measureDay(trial, round, await getAlone()))
    }
    return figures
  },
}
