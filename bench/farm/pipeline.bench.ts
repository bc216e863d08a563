/**
 * clang-tidy and tests on the emulated farm of eight machines, with the needs of `farm`. The peer compiles with ccache
 * and icecream. It runs the rest on the laptop, for which it is charged only the CPU time of a run without mesh.
 * `ninja` configures, builds, lints and tests that project. `libjpeg-turbo` runs its 310 tests, of which ten take
 * nearly all the time, and then only 230 tiny ones. Its static and shared tests write the same files, so one may rarely fail.
 * The workers have the compiler, but have never seen clang-tidy or the libraries of the tests.
 */
import { mkdtempDisposableSync } from 'node:fs'
import { MESH } from '../../test/support/programs.ts'
import {
  compared,
  isChosen,
  IS_SMALLEST,
  sized,
  type Context,
  type Figure,
  type Figures,
  type Subject,
} from '../subject.ts'
import { buildAlone, runAlone, shell, type Alone, type BuildCost, type Trial } from './farm-run.ts'
import { CMAKE, PROJECTS, TINY, type Project, type Step, type Task } from './projects.ts'
import { inRounds, runRound } from './rounds.ts'
import { startCcacheWithIcecream, startMesh } from './tools.ts'

const MACHINE_COUNT = sized(8, 1)

const NINJA: Project = {
  ...PROJECTS['long C++'],
  configure: `${CMAKE.configure} -DBUILD_TESTING=ON -DCMAKE_EXPORT_COMPILE_COMMANDS=ON`,
}
const LIBJPEG: Project = {
  ...CMAKE,
  sources: sized('libjpeg-turbo', TINY.sources),
  configure: 'cmake -G Ninja -B out -DCMAKE_BUILD_TYPE=Debug -DWITH_SIMD=OFF',
  header: 'jpeglib.h',
}

/** The checks of ninja's own `.clang-tidy`, on the sources that are not tests. */
const LINT: Task = {
  command: `sh -c 'run-clang-tidy -quiet -p out "$@" "src/(?!.*test)" >findings 2>&1 || true' lint`,
  result: String.raw`grep -aE '(warning|error): ' findings >lines; sort lines`,
}

const ctest = (options: string): Task => ({
  command: `ctest --test-dir out ${options}`,
  result: `grep -ac '^Test Passed' out/Testing/Temporary/LastTest.log`,
  isHarness: true,
})

type TaskStep = Step & { readonly task: Task }

/** Runs each task once without mesh, in the checkout as it is. */
async function runEachAlone(trial: Trial, steps: readonly TaskStep[]): Promise<Map<string, Alone>> {
  const byName = new Map<string, Alone>()
  for (const [task, same] of Map.groupBy(steps, (step) => step.task)) {
    const alone = await runAlone(trial, task)
    for (const { name } of same) byName.set(name, alone)
  }
  return byName
}

function figuresOf(name: string, cost: BuildCost, peerSeconds: number): [string, Figure][] {
  const laptopSeconds = cost.hosts.get('laptop')?.all ?? 0
  return [
    [`${name}: elapsed`, compared(cost.elapsedSeconds, 's', peerSeconds)],
    [`${name}: the laptop's CPU time`, compared(laptopSeconds, 's', peerSeconds)],
  ]
}

function need<T>(map: ReadonlyMap<string, T> | undefined, name: string): T {
  const value = map?.get(name)
  if (value === undefined) throw new Error(`${name} was not measured`)
  return value
}

async function measureNinja(trial: Trial): Promise<Figures> {
  const alone = await buildAlone(trial)
  const build = { name: 'build' }
  const tasks = [
    { name: 'clang-tidy', task: LINT },
    { name: 'tests', task: ctest('') },
    { name: 'clang-tidy, unchanged', task: LINT },
  ]
  const farms = new Map([
    ['peer', { start: startCcacheWithIcecream, machineCount: MACHINE_COUNT, steps: [build] }],
    ['mesh', { start: startMesh(''), machineCount: MACHINE_COUNT, steps: [build, ...tasks] }],
  ])
  return await inRounds(trial, async (round) => {
    const expected = await runEachAlone(trial, tasks)
    const costs = await runRound(trial, farms, { round, alone, expected })
    const ofMesh = (name: string): BuildCost => need(costs.get('mesh'), name)
    const ofLaptop = (name: string): number => need(expected, name).cpuSeconds
    const [own, peer] = [ofMesh('build'), need(costs.get('peer'), 'build')]
    const whole = (first: BuildCost, secondsOf: (name: string) => number): number =>
      first.configureSeconds + first.elapsedSeconds + secondsOf('clang-tidy') + secondsOf('tests')
    const ownSeconds = whole(own, (name) => ofMesh(name).elapsedSeconds)
    return Object.fromEntries([
      ['ninja, configure: elapsed', compared(own.configureSeconds, 's', peer.configureSeconds)],
      ['ninja, build: elapsed', compared(own.elapsedSeconds, 's', peer.elapsedSeconds)],
      ...tasks.flatMap(({ name }) => figuresOf(`ninja, ${name}`, ofMesh(name), ofLaptop(name))),
      ['ninja, the pipeline: elapsed', compared(ownSeconds, 's', whole(peer, ofLaptop))],
    ])
  })
}

async function measureLibjpeg(sources: Trial): Promise<Figures> {
  const suites = { long: ctest(''), tiny: ctest("-E '^tj(unittest|bench)'") }
  // At a first run, neither ctest nor mesh knows the time of any test.
  const forget = `rm -rf out/Testing; ${MESH} cc --clear`
  const chosen = Object.entries(suites)
    .slice(0, sized(2, 1))
    .filter(([name]) => isChosen(`libjpeg-turbo, ${name} tests`))
  if (chosen.length === 0) return {}
  const steps = chosen.flatMap(([name, task]) => [
    { name: `${name} tests, first run`, task, prepare: forget },
    { name: `${name} tests, second run`, task },
  ])
  await buildAlone(sources)
  using built = mkdtempDisposableSync('/var/tmp/mesh-built-')
  await shell(sources, `cp -a . ${built.path}`)
  const trial = { ...sources, project: { ...LIBJPEG, sources: built.path, configure: 'true' } }
  const farms = new Map([['mesh', { start: startMesh(''), machineCount: MACHINE_COUNT, steps }]])
  return await inRounds(trial, async (round) => {
    const expected = await runEachAlone(trial, steps)
    const alone = need(expected, steps[0]?.name ?? '')
    const costs = (await runRound(trial, farms, { round, alone, expected })).get('mesh')
    return Object.fromEntries(
      steps.flatMap(({ name }) =>
        figuresOf(`libjpeg-turbo, ${name}`, need(costs, name), need(expected, name).cpuSeconds),
      ),
    )
  })
}

export const subject: Subject = {
  name: 'pipeline',
  async run(context: Context) {
    using checkout = mkdtempDisposableSync('/var/tmp/mesh-checkout-')
    const trialOf = (project: Project): Trial => ({ ...context, project, checkout: checkout.path })
    return {
      ...(await measureLibjpeg(trialOf(LIBJPEG))),
      ...(!IS_SMALLEST && isChosen('ninja') && (await measureNinja(trialOf(NINJA)))),
    }
  },
}
