/**
 * How much sooner a build ends with 2, 4 and 8 emulated machines: by mesh with its default settings, by icecream and by
 * distcc. Needs root, the peers, newer-distcc.sh for the pump mode, and the sources of large-projects.sh.
 * All cases take hours, so BENCH_CASES chooses among names such as `Linux, 8 machines, first use, icecream`.
 * `--long` gives medians of three rounds. The README's chart needs these cases from one commit, which take an hour:
 * `BENCH_CASES='^short.*first use, (icecream|distcc|mesh)$' npm run bench -- --long farm`
 */
import { mkdtempDisposableSync } from 'node:fs'
import {
  compared,
  figure,
  isChosen,
  mediansOf,
  type Figure,
  type Figures,
  type Subject,
} from '../subject.ts'
import { buildAlone, buildOnFarm, PHASES, type BuildCost, type Trial } from './farm-run.ts'
import { PROJECTS } from './projects.ts'
import { startDistcc, startIcecream, startMesh, startPump } from './tools.ts'

const MACHINE_COUNTS = [8, 4, 2]
const FAULTY = 'mesh with a slow and a killed worker'
/** The peers come first, since the figures of mesh refer to icecream's. */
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

async function measureFarm(
  trial: Trial,
  name: string,
  machineCount: number,
  getAlone: () => Promise<Alone>,
): Promise<Figures> {
  const figures: Record<string, Figure> = {}
  let icecream: ReadonlyMap<string, BuildCost> | undefined
  for (const [tool, start] of Object.entries(TOOLS)) {
    const titleOf = (phase: string): string =>
      `${name}, ${machineCount} machines, ${phase}, ${tool}`
    const offered = tool !== FAULTY ? PHASES : PHASES.slice(0, machineCount > 2 ? 1 : 0)
    // An edit needs the build before it.
    const phases = offered.slice(0, offered.findLastIndex((phase) => isChosen(titleOf(phase))) + 1)
    if (phases.length === 0) continue
    const alone = await getAlone()
    // A build takes about one and a half times its ideal, so this is near its middle.
    const crashAfterSeconds = tool === FAULTY ? (0.75 * alone.cpuSeconds) / machineCount : undefined
    const costs = await buildOnFarm(trial, { start, machineCount, phases, crashAfterSeconds })
    for (const [phase, cost] of costs) {
      trial.log(`${titleOf(phase)}: ${cost.elapsedSeconds.toFixed(1)} s`)
      if (tool.startsWith('mesh') && cost.objects !== alone.objects)
        throw new Error(`${titleOf(phase)} gave other objects than the compiler`)
      const peer = tool === FAULTY ? undefined : icecream?.get(phase)
      for (const [what, value] of Object.entries(
        figuresOf(cost, peer, phase === 'first use' ? alone : undefined),
      ))
        figures[`${titleOf(phase)}: ${what}`] = value
    }
    if (tool === 'icecream') icecream = costs
  }
  return figures
}

export const subject: Subject = {
  name: 'farm',
  async run(context) {
    // A job copies the inputs that it has below /tmp.
    using checkout = mkdtempDisposableSync('/var/tmp/mesh-checkout-')
    const figures = {}
    for (const [name, project] of Object.entries(PROJECTS)) {
      const trial = { ...context, project, checkout: checkout.path }
      let alone: Promise<Alone> | undefined
      const getAlone = (): Promise<Alone> => (alone ??= buildAlone(trial))
      for (const machineCount of MACHINE_COUNTS) {
        const rounds: Figures[] = []
        while (rounds.length < (context.scale === 'long' ? 3 : 1))
          rounds.push(await measureFarm(trial, name, machineCount, getAlone))
        Object.assign(figures, mediansOf(rounds))
      }
    }
    return figures
  },
}
