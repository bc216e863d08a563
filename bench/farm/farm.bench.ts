/**
 * How much sooner a build ends with 2, 4 and 8 emulated machines: by mesh with its default settings, by icecream and by
 * distcc. Needs root, the peers, newer-distcc.sh for the pump mode, and the sources of large-projects.sh.
 * All cases take hours, so BENCH_CASES chooses among names such as `Linux, 8 machines, first use, icecream`.
 * `a day` is a series of builds of TagLib beside ccache with icecream. `--long` gives three rounds, in which the tools'
 * order alternates, and the median and range of their ratios. A round is repeated if a peer fails or leaves a worker idle.
 * `clang-tidy` checks ninja. Its peer is the laptop alone, since icecream and ccache do not run checks.
 * The README's chart needs these cases from one commit, which take an hour:
 * `BENCH_CASES='^short.*first use, (icecream|distcc|mesh)$' npm run bench -- --long farm`
 */
import { mkdtempDisposableSync } from 'node:fs'
import {
  compared,
  figure,
  isChosen,
  pairedMediansOf,
  type Figure,
  type Figures,
  type Subject,
} from '../subject.ts'
import { buildAlone, buildOnFarm, type BuildCost, type Farm, type Trial } from './farm-run.ts'
import { DAY, edit, LINT, PROJECTS } from './projects.ts'
import {
  startCcacheWithIcecream,
  startDistcc,
  startIcecream,
  startMesh,
  startPump,
} from './tools.ts'

const MACHINE_COUNTS = [8, 4, 2]
const FAULTY = 'mesh with a slow and a killed worker'
const VOID_ROUNDS_MAX = 2
const TOOLS = {
  icecream: startIcecream,
  distcc: startDistcc,
  pump: startPump,
  mesh: startMesh(''),
  'mesh without local compiles': startMesh('0'),
  [FAULTY]: startMesh(''),
}

type Alone = Awaited<ReturnType<typeof buildAlone>>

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

type Costs = ReadonlyMap<string, BuildCost>

/** Runs each tool on a new farm, and returns their costs. Throws if mesh gives another object, or a peer keeps failing. */
async function runRound(
  trial: Trial,
  farms: ReadonlyMap<string, Farm>,
  { round, alone }: { readonly round: number; readonly alone: Alone },
): Promise<Map<string, Costs>> {
  for (let voidCount = 0; ; voidCount += 1) {
    const all = new Map<string, Costs>()
    let fault: string | undefined
    for (const [tool, farm] of round % 2 === 0 ? farms : [...farms].toReversed()) {
      const costs = await buildOnFarm(trial, farm)
      all.set(tool, costs)
      for (const [step, cost] of costs) {
        trial.log(`round ${round + 1}, ${tool}, ${step}: ${cost.elapsedSeconds.toFixed(2)} s`)
        if (!tool.startsWith('mesh')) fault ??= cost.fault && `${tool}, ${step}: ${cost.fault}`
        else if (cost.objects !== alone.objects)
          throw new Error(`${tool}, ${step} gave other objects than the compiler`)
      }
    }
    if (fault === undefined) return all
    if (voidCount === VOID_ROUNDS_MAX) throw new Error(fault)
    trial.log(`the round is void: ${fault}`)
  }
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
  for (const [tool, start] of Object.entries(TOOLS)) {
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

async function measureLint(trial: Trial, round: number): Promise<Figures> {
  const alone = await buildAlone(trial)
  const steps = [
    { name: 'first use' },
    { name: 'unchanged' },
    { name: 'edited header', prepare: edit(trial.project.header) },
  ]
  const farms = new Map([['mesh', { start: TOOLS.mesh, machineCount: 8, steps }]])
  const costs = (await runRound(trial, farms, { round, alone })).get('mesh') ?? []
  return Object.fromEntries(
    [...costs].flatMap(([step, { elapsedSeconds, hosts }]) => [
      [`clang-tidy, ${step}: elapsed`, compared(elapsedSeconds, 's', alone.cpuSeconds)],
      [
        `clang-tidy, ${step}: the laptop's CPU time`,
        compared(hosts.get('laptop')?.all ?? 0, 's', alone.cpuSeconds),
      ],
    ]),
  )
}

export const subject: Subject = {
  name: 'farm',
  async run(context) {
    // A job copies the inputs that it has below /tmp.
    using checkout = mkdtempDisposableSync('/var/tmp/mesh-checkout-')
    const figures = {}
    const inRounds = async (measure: (round: number) => Promise<Figures>): Promise<void> => {
      const rounds: Figures[] = []
      while (rounds.length < (context.scale === 'long' ? 3 : 1))
        rounds.push(await measure(rounds.length))
      Object.assign(figures, pairedMediansOf(rounds))
    }
    for (const [name, project] of Object.entries(PROJECTS)) {
      const trial = { ...context, project, checkout: checkout.path }
      let alone: Promise<Alone> | undefined
      const getAlone = (): Promise<Alone> => (alone ??= buildAlone(trial))
      for (const machineCount of MACHINE_COUNTS)
        await inRounds((round) => measureFarm(trial, { name, machineCount, round }, getAlone))
      if (project === PROJECTS['short C++'] && isChosen('a day'))
        await inRounds(async (round) => await measureDay(trial, round, await getAlone()))
    }
    if (isChosen('clang-tidy'))
      await inRounds((round) =>
        measureLint({ ...context, project: LINT, checkout: checkout.path }, round),
      )
    return figures
  },
}
