/**
 * Real packages as Nix derivations on one machine: by `mesh submit` to one daemon, and by the newest Nix with its sandbox.
 * Debian's gcc and make compile them, and the outputs must have the same hashes on both sides. Both stores have the toolchain
 * before the clock starts. The daemon stays for all rounds, so from the second one it knows the packages' previous versions.
 * Needs root, scripts/newer-nix.sh and scripts/guix-collection.ts.
 *
 * | case              | builds                                            | peer                                               |
 * | large among small | LevelDB, and two each of attr, libaio and TinyXML | Nix at the fastest of its `max-jobs` and `cores`;  |
 * |                   |                                                   | for memory and compilers, with both at all CPUs    |
 * | as 16 CPUs        | four times 16 sources of LevelDB, with `-j16`     | Nix with `max-jobs` at all CPUs                    |
 * | autotools         | GNU Hello, for the CPU time that mesh adds        | the last release                                   |
 *
 * Memory is the anonymous memory of the processes in sandboxes. It and the runnable compilers are sampled five times a second.
 *
 * | variable           | effect                                                    |
 * | BENCH_CASES=REGEX  | chooses cases                                             |
 * | BENCH_ROUNDS=1     | the paired rounds, in alternating order; 3 under `--long` |
 * | BENCH_PROGRAMS=DIR | the `bin` of another installation of mesh                 |
 */
import assert from 'node:assert/strict'
import { mkdtempDisposableSync } from 'node:fs'
import { availableParallelism } from 'node:os'
import { openLan } from '../../scripts/lan.ts'
import { releasedPrograms } from '../../test/compat/released.ts'
import { installCommand, lacks } from '../../test/support/needs.ts'
import { PROGRAMS } from '../../test/support/programs.ts'
import { compared, isChosen, median, pairedMediansOf, setting, sized } from '../subject.ts'
import type { Context, Figure, Figures, Subject } from '../subject.ts'
import { ClientStore } from './offload-graph.ts'
import { writeGraph, type PackageSet } from './packages-graph.ts'
import { buildWithNix, startMesh } from './packages-sides.ts'
import type { Cost, Mesh, NixSetting, Site } from './packages-sides.ts'

const CPUS = availableParallelism()
const ALL_CPUS: NixSetting = { maxJobs: CPUS, cores: CPUS }
/** The powers of two below the number of CPUs, and that number. */
const COUNTS = [...Array.from({ length: Math.ceil(Math.log2(CPUS)) }, (_, at) => 2 ** at), CPUS]
/** Leaves out the settings that cannot use all CPUs. */
const GRID = COUNTS.flatMap((maxJobs) => COUNTS.map((cores) => ({ maxJobs, cores }))).filter(
  ({ maxJobs, cores }) => maxJobs * cores >= CPUS,
)

interface Bench extends Site {
  readonly rounds: number
  readonly log: Context['log']
  readonly mesh: Mesh
  readonly instantiate: (set: PackageSet, round: number) => Promise<string[]>
}

/** The costs of one round, by the name of the side. */
type Round<T> = (side: string) => T
type Sides<T> = Readonly<Record<string, (derivations: readonly string[]) => Promise<T>>>

const nameOf = ({ maxJobs, cores }: NixSetting): string => `max-jobs ${maxJobs}, cores ${cores}`
const mebibytes = ({ peakBytes }: Cost): number => peakBytes / 2 ** 20

/** Builds a set on each side in each round, and checks that the outputs are equal. */
async function runRounds<T extends Cost>(
  { rounds, instantiate, log }: Bench,
  set: PackageSet,
  sides: Sides<T>,
): Promise<Round<T>[]> {
  const all: Round<T>[] = []
  for (let round = 0; round < rounds; round++) {
    const derivations = await instantiate(set, round)
    const order = Object.entries(sides)
    const costs = new Map<string, T>()
    for (const [name, build] of round % 2 === 0 ? order : order.toReversed()) {
      const cost = await build(derivations)
      log(
        `${set}, round ${round + 1}, ${name}: ${cost.elapsedSeconds.toFixed(1)} s, ` +
          `CPU time ${cost.cpuSeconds.toFixed(1)} s, ${mebibytes(cost).toFixed(0)} MiB, compilers ${cost.compilers}`,
      )
      for (const [other, { outputs }] of costs)
        if (outputs !== cost.outputs)
          throw new Error(
            `${set}: the outputs differ\n${name}: ${cost.outputs}\n${other}: ${outputs}`,
          )
      costs.set(name, cost)
    }
    all.push((side) => costs.get(side) ?? assert.fail(`there is no side ${side}`))
  }
  return all
}

/** The fastest setting is chosen by its median, since the minimum of each round would favour Nix by its noise. */
async function besideNix(
  bench: Bench,
  set: PackageSet,
  settings: readonly NixSetting[],
): Promise<Figures> {
  const sides: Sides<Cost> = {
    mesh: (derivations) => bench.mesh.build(derivations),
    ...Object.fromEntries(
      settings.map((one) => [
        nameOf(one),
        (derivations: readonly string[]) => buildWithNix(bench, one, derivations),
      ]),
    ),
  }
  const rounds = await runRounds(bench, set, sides)
  const elapsedOf = (side: string): number => median(rounds.map((of) => of(side).elapsedSeconds))
  const [fastest = ''] = settings.map(nameOf).toSorted((a, b) => elapsedOf(a) - elapsedOf(b))
  if (settings.length > 1) bench.log(`${set}: Nix is fastest with ${fastest}`)
  return pairedMediansOf(
    rounds.map((of) => {
      const [own, best, widest] = [of('mesh'), of(fastest), of(nameOf(ALL_CPUS))]
      return {
        elapsed: compared(own.elapsedSeconds, 's', best.elapsedSeconds),
        'CPU time': compared(own.cpuSeconds, 's', best.cpuSeconds),
        'peak memory': compared(mebibytes(own), 'MiB', mebibytes(widest)),
        'most compilers at once': compared(own.compilers, '', widest.compilers),
      }
    }),
  )
}

/** The second figure also has what mesh runs inside and around the sandbox. */
async function besideRelease(bench: Bench): Promise<Figures> {
  const released = await startMesh(bench, 1, await releasedPrograms())
  const sideOf = (mesh: Mesh) => async (derivations: readonly string[]) => {
    const cost = await mesh.build(derivations)
    const own = await mesh.builderSeconds(cost.request)
    const [daemon, added] = [cost.daemonSeconds / own, cost.workerSeconds / own - 1]
    return { ...cost, daemonPercent: 100 * daemon, addedPercent: 100 * added }
  }
  const sides = { mesh: sideOf(bench.mesh), release: sideOf(released) }
  return pairedMediansOf(
    (await runRounds(bench, 'autotools', sides)).map((of) => {
      const [own, peer] = [of('mesh'), of('release')]
      return {
        "CPU time of the daemon and spawner ÷ the builder's": compared(
          own.daemonPercent,
          '%',
          peer.daemonPercent,
        ),
        "all other CPU time of the worker ÷ the builder's": compared(
          own.addedPercent,
          '%',
          peer.addedPercent,
        ),
        elapsed: compared(own.elapsedSeconds, 's', peer.elapsedSeconds),
      }
    }),
  )
}

const CASES: Readonly<Record<string, (bench: Bench) => Promise<Figures>>> = {
  'large among small': (bench) => besideNix(bench, 'mixed', GRID),
  'as 16 CPUs': (bench) => besideNix(bench, 'wide', [ALL_CPUS]),
  autotools: besideRelease,
}

const SMALLEST: typeof CASES = { 'one small': (bench) => besideNix(bench, 'warm', [ALL_CPUS]) }

export const subject: Subject = {
  name: 'packages',
  async run({ signal, log, scale }) {
    const missing = lacks('a newer Nix', 'a seed and archives for Guix')
    if (missing !== false) throw new Error(`${missing}: ${installCommand([missing])}`)
    await using stack = new AsyncDisposableStack()
    const directory = stack.use(mkdtempDisposableSync('/var/tmp/mesh-packages-')).path
    const store = new ClientStore(directory)
    const instantiate = writeGraph(directory, store)
    const lan = stack.use(openLan({ hosts: 2 }))
    const site = {
      store,
      lan,
      stack,
      signal,
      warmUp: await instantiate(sized('warm', 'sleepers'), 0),
    }
    await store.lines(['nix-store', '--realise', ...(await instantiate('toolchain', 0))], signal)
    const mesh = await startMesh(site, 0, process.env['BENCH_PROGRAMS'] ?? PROGRAMS)
    const rounds = setting('BENCH_ROUNDS', scale === 'long' ? 3 : 1)
    const figures: Record<string, Figure> = {}
    for (const [name, run] of Object.entries(sized(CASES, SMALLEST)).filter(([one]) =>
      isChosen(one),
    ))
      for (const [what, value] of Object.entries(
        await run({ ...site, instantiate, mesh, rounds, log }),
      ))
        figures[`${name}: ${what}`] = value
    return figures
  },
}
