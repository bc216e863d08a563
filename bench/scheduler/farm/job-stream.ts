/** Helpers that submit a stream of jobs to a simulated farm as separate requests. */
import type { RequestWire } from '../../../src/wire/work/journal-records.ts'
import type { Dice } from '../../../test/sim/dice.ts'
import type { MeshFarm } from './mesh-farm.ts'
import type { TaskGraph } from './task-graph.ts'

/** Samples an exponential distribution. */
export function exponential(dice: Dice, mean: number): number {
  return -mean * Math.log(1 - dice.fraction())
}

/** Returns one independent task per duration. Graphs of the same `kind` share estimates. */
export function independentTasks(
  kind: string,
  durationsMs: readonly number[],
  cpus: number,
): TaskGraph {
  const tasks = durationsMs.map((ms, at) => ({
    name: durationsMs.length === 1 ? kind : `${kind}-${at}`,
    ms: Math.max(1, Math.round(ms)),
    cpus,
    outputBytes: 1024,
    sources: [{ name: `source-${at}`, bytes: 1024 }],
    after: [],
  }))
  return { name: kind, tasks }
}

/** Schedules a submission for `atMs`. Simultaneous submissions keep their order. */
export function submitAt(
  farm: MeshFarm,
  atMs: number,
  graph: TaskGraph,
  options: {
    readonly user: string
    readonly salt: string
    /** Called before any job of the request starts. */
    readonly onSubmitted?: (request: RequestWire) => void
  },
): void {
  farm.clock.setTimer(atMs - farm.clock.nowMs(), () => {
    const request = farm.submit(graph, options)
    options.onSubmitted?.(request)
  })
}
