/**
 * Simulated rebuilds of collections on workers of 4, 16 and 64 CPUs, each with 2 GiB per CPU. Transfers are free, and the
 * memory of compiles is invented. `BENCH_DURATIONS=FILE` adds graphs with measured durations to the built-in one, whose
 * durations are invented. `BENCH_CASES` chooses among names such as `spack, 8 × 16 CPUs`.
 *
 * The first rebuild has no history. In the second, each package has a new version. The peers are a model of Nix's
 * offloading at its fastest settings within the same memory, and the bound for packages that stay on one worker.
 */
import { Estimates } from '../../src/scheduler/state/estimates.ts'
import { derivation, GIB } from '../../test/scheduler/samples.ts'
import {
  breathe,
  compared,
  figure,
  isChosen,
  sized,
  type Context,
  type Figure,
  type Subject,
} from '../subject.ts'
import { MeshModel } from './collection/mesh-model.ts'
import { bestNixOf } from './collection/nix-model.ts'
import {
  boundMs,
  builtInGraph,
  readGraphs,
  versionOf,
  type PackageGraph,
  type Worker,
} from './collection/packages.ts'

const MINUTE_MS = 60_000
const HISTORY_COUNT = sized(20_000, 10)

const workersOf = (count: number, cpus: number): Worker[] =>
  Array.from({ length: count }, () => ({ cpus, memoryBytes: 2 * GIB * cpus }))

const FARMS = {
  '8 × 4 CPUs': workersOf(8, 4),
  '8 × 16 CPUs': workersOf(8, 16),
  '2 × 64 CPUs': workersOf(2, 64),
  '8 × 4, 2 × 16 and 64 CPUs': [...workersOf(8, 4), ...workersOf(2, 16), ...workersOf(1, 64)],
}

/** A graph's largest package is also a graph of its own, as when only that one has changed. */
function graphsOf(file: string | undefined): [string, PackageGraph][] {
  const measured = [...(file === undefined ? [] : readGraphs(file))]
  const alone = measured.map(([name, { credit, packages }]): [string, PackageGraph] => {
    const largest = packages.reduce((a, b) => (b.compileMs > a.compileMs ? b : a))
    return [`${largest.name} of ${name} alone`, { credit, packages: [{ ...largest, after: [] }] }]
  })
  const { credit, packages } = builtInGraph()
  return [
    ...alone,
    ...measured,
    ['built-in', { credit, packages: sized(packages, packages.slice(0, 10)) }],
  ]
}

async function runFarm(
  name: string,
  graph: PackageGraph,
  workers: readonly Worker[],
  { log, signal }: Context,
): Promise<[string, Figure][]> {
  const mesh = new MeshModel(workers)
  const rows: [string, Figure][] = []
  for (const version of [1, 2] as const) {
    await breathe()
    signal.throwIfAborted()
    const title = `${name}, ${version === 1 ? 'no history' : 'new versions'}`
    const packages = versionOf(graph, version)
    const own = mesh.rebuild(title, packages)
    const nix = bestNixOf(packages, workers)
    log(`${title}: Nix is fastest with ${nix.text}; mesh is limited by ${own.utilization?.limit}`)
    const beside = (ms: number): Figure => compared(own.ms / MINUTE_MS, 'min', ms / MINUTE_MS)
    rows.push(
      [`${title}: beside the model of Nix`, beside(nix.ms)],
      [`${title}: beside the bound`, beside(boundMs(packages, workers))],
      [`${title}: jobs out of memory`, figure(own.outOfMemoryCount, 'jobs')],
      [`${title}: most running compilers ÷ (CPUs + builds)`, figure(own.compilersShare, '')],
    )
  }
  return rows
}

/** Returns the percentage of derivations that have an estimate at their start, in the second of two rebuilds. */
function knownInSecondRebuild(): number {
  const estimates = new Estimates()
  let knownCount = 0
  for (const version of ['1.0', '1.1'])
    for (let at = 0; at < HISTORY_COUNT; at++) {
      const each = derivation(`package${at}-${version}`)
      if (estimates.of(each).sampleCount > 0) knownCount += 1
      estimates.learn([each], {
        kind: 'done',
        durationMs: 1_000,
        memoryBytes: 0,
        diskBytes: 0,
        cpuShare: 1,
      })
    }
  return (100 * knownCount) / HISTORY_COUNT
}

export const subject: Subject = {
  name: 'collection',
  async run(context) {
    const rows: [string, Figure][] = []
    for (const [name, graph] of graphsOf(process.env['BENCH_DURATIONS'])) {
      rows.push([`${name}: size`, figure(graph.packages.length, 'packages', graph.credit)])
      for (const [farm, workers] of Object.entries(FARMS))
        if (isChosen(`${name}, ${farm}`))
          rows.push(...(await runFarm(`${name}, ${farm}`, graph, workers, context)))
    }
    rows.push([
      `estimates in a second rebuild of ${HISTORY_COUNT} new versions`,
      figure(knownInSecondRebuild(), '%'),
    ])
    return Object.fromEntries(rows)
  },
}
