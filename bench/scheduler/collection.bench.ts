/**
 * A simulated rebuild of 667 packages on workers of 4, 16 and 64 CPUs, each with 2 GiB per CPU. The dependencies are
 * real; THE DURATIONS AND THE MEMORY ARE INVENTED (collection/packages.ts). Transfers are free.
 *
 * The first rebuild has no history. In the second, each package has a new version. The peers are a model of Nix's
 * offloading at its fastest settings within the same memory, the bound, and workers that behave as those of 0.6.
 */
import { Estimates } from '../../src/scheduler/state/estimates.ts'
import { derivation, GIB } from '../../test/scheduler/samples.ts'
import {
  breathe,
  compared,
  figure,
  isChosen,
  type Context,
  type Figure,
  type Subject,
} from '../subject.ts'
import { MeshModel } from './collection/mesh-model.ts'
import { bestNixOf } from './collection/nix-model.ts'
import { boundMs, collectionOf, type Worker } from './collection/packages.ts'

const MINUTE_MS = 60_000
const HISTORY_COUNT = 20_000

const workersOf = (count: number, cpus: number): Worker[] =>
  Array.from({ length: count }, () => ({ cpus, memoryBytes: 2 * GIB * cpus }))

const FARMS = {
  '8 × 4 CPUs': workersOf(8, 4),
  '8 × 16 CPUs': workersOf(8, 16),
  '2 × 64 CPUs': workersOf(2, 64),
  '8 × 4, 2 × 16 and 64 CPUs': [...workersOf(8, 4), ...workersOf(2, 16), ...workersOf(1, 64)],
}

async function runFarm(
  farm: string,
  workers: readonly Worker[],
  { log, signal }: Context,
): Promise<[string, Figure][]> {
  const [mesh, released] = [new MeshModel(workers), new MeshModel(workers, { isReleased: true })]
  const rows: [string, Figure][] = []
  for (const version of [1, 2] as const) {
    await breathe()
    signal.throwIfAborted()
    const title = `${farm}, ${version === 1 ? 'no history' : 'new versions'}`
    const packages = collectionOf(version)
    const own = mesh.rebuild(title, packages)
    const before = released.rebuild(title, packages)
    const nix = bestNixOf(packages, workers)
    log(`${title}: Nix is fastest with ${nix.text}; mesh is limited by ${own.utilization?.limit}`)
    const beside = (ms: number): Figure => compared(own.ms / MINUTE_MS, 'min', ms / MINUTE_MS)
    rows.push(
      [`${title}: beside the model of Nix`, beside(nix.ms)],
      [`${title}: beside the bound`, beside(boundMs(packages, workers))],
      [`${title}: beside workers of 0.6`, beside(before.ms)],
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
    context.log('the durations and the memory of the packages are invented')
    const rows: [string, Figure][] = []
    for (const [farm, workers] of Object.entries(FARMS))
      if (isChosen(farm)) rows.push(...(await runFarm(farm, workers, context)))
    rows.push([
      `estimates in a second rebuild of ${HISTORY_COUNT} new versions`,
      figure(knownInSecondRebuild(), '%'),
    ])
    return Object.fromEntries(rows)
  },
}
