/**
 * A model of Nix's offloading, with free transfers. Ready derivations start in the order of their names, each on the
 * builder with a free slot that has the fewest builds for its speed factor, which is its number of CPUs.
 */
import type { Package, Worker } from './packages.ts'
import { SimulatedBuild, STEP_MS } from './simulated-build.ts'

interface NixSettings {
  /** `max-jobs` and `cores` of each builder, as fractions of its CPUs. */
  readonly jobsShare: number
  readonly coresShare: number
  /** Whether only the largest builders have the feature `big-parallel`. */
  readonly routesBig: boolean
}

const SHARES = [1, 3 / 4, 1 / 2, 3 / 8, 1 / 4, 3 / 16, 1 / 8, 1 / 16, 1 / 32, 1 / 64]
const countOf = (share: number, { cpus }: Worker): number => Math.max(1, Math.round(share * cpus))

/** Returns the elapsed time, or undefined if a builder runs out of memory or the run takes longer than `withinMs`. */
function runNix(
  packages: readonly Package[],
  workers: readonly Worker[],
  { jobsShare, coresShare, routesBig }: NixSettings,
  withinMs: number,
): number | undefined {
  const largest = Math.max(...workers.map(({ cpus }) => cpus))
  const builders = workers.map((worker) => ({ worker, builds: new Map<number, SimulatedBuild>() }))
  const done = new Set<number>()
  let waiting = [...packages.entries()].toSorted(([, a], [, b]) => (a.name < b.name ? -1 : 1))
  const start = ([at, each]: [number, Package]): boolean => {
    if (!each.after.every((before) => done.has(before))) return false
    const [best] = builders
      .filter(({ worker, builds }) => builds.size < countOf(jobsShare, worker))
      .filter(({ worker }) => !routesBig || !each.isBig || worker.cpus === largest)
      .toSorted(
        (a, b) =>
          a.builds.size / a.worker.cpus - b.builds.size / b.worker.cpus ||
          b.worker.cpus - a.worker.cpus,
      )
    best?.builds.set(at, new SimulatedBuild(each, countOf(coresShare, best.worker)))
    return best !== undefined
  }
  for (let [nowMs, doneCount] = [0, -1]; nowMs < withinMs; nowMs += STEP_MS) {
    if (done.size === packages.length) return nowMs
    if (done.size > doneCount) waiting = waiting.filter((entry) => !start(entry))
    doneCount = done.size
    for (const { worker, builds } of builders) {
      const processCount = builds.values().reduce((sum, { processes }) => sum + processes.length, 0)
      const speed = Math.min(1, worker.cpus / processCount)
      let memoryBytes = 0
      for (const [at, build] of builds) {
        build.step(build.processes, speed * build.processes.length)
        memoryBytes += build.memoryBytes
        if (build.isDone && builds.delete(at)) done.add(at)
      }
      if (memoryBytes > worker.memoryBytes) return undefined
    }
  }
  return undefined
}

/** Tries all settings with hindsight, and returns the fastest that never runs out of memory. */
export function bestNixOf(
  packages: readonly Package[],
  workers: readonly Worker[],
): { readonly ms: number; readonly text: string } {
  const largest = workers.reduce((a, b) => (b.cpus > a.cpus ? b : a))
  const shares = [...new Map(SHARES.map((share) => [countOf(share, largest), share])).values()]
  let best = { ms: Infinity, text: 'none' }
  for (const routesBig of workers.some(({ cpus }) => cpus < largest.cpus) ? [true, false] : [false])
    for (const coresShare of shares)
      for (const jobsShare of shares) {
        const ms = runNix(packages, workers, { jobsShare, coresShare, routesBig }, best.ms)
        const [jobs, cores] = [countOf(jobsShare, largest), countOf(coresShare, largest)]
        const text = `max-jobs ${jobs}, cores ${cores}${routesBig ? ', big-parallel on the largest' : ''}`
        if (ms !== undefined) best = { ms, text }
      }
  return best
}
