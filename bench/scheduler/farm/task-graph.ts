/** Random and recorded task graphs for the simulated farm, and a lower bound on their makespan. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { z } from 'zod'
import type { Dice } from '../../../test/sim/dice.ts'

/** An input file that the submitter provides. */
export interface Source {
  readonly name: string
  readonly bytes: number
}

export interface Task {
  readonly name: string
  /** Duration on a CPU of speed 1. */
  readonly ms: number
  readonly cpus: number
  readonly outputBytes: number
  readonly sources: readonly Source[]
  /** Indexes of the task's dependencies. */
  readonly after: readonly number[]
}

export interface TaskGraph {
  readonly name: string
  readonly tasks: readonly Task[]
}

/** A recorded graph. Each task is [name, ms, output bytes, source bytes, reads shared sources, dependency indexes]. */
const Recorded = z.object({
  name: z.string(),
  origin: z.string(),
  durations: z.string(),
  sharedBytes: z.int().min(0),
  tasks: z.array(
    z.tuple([
      z.string(),
      z.int().min(1),
      z.int().min(0),
      z.int().min(0),
      z.literal([0, 1]),
      z.array(z.int().min(0)),
    ]),
  ),
})

/** Loads a recorded graph from bench/scheduler/graphs. */
export function loadGraph(name: string): TaskGraph {
  const path = join(import.meta.dirname, '../graphs', `${name}.json`)
  const recorded = Recorded.parse(JSON.parse(readFileSync(path, 'utf8')))
  const shared = { name: 'shared', bytes: recorded.sharedBytes }
  const tasks = recorded.tasks.map(
    ([task, ms, outputBytes, bytes, readsShared, after], at): Task => ({
      name: `t${at}-${task.replaceAll(/[^A-Za-z0-9_+.-]/g, '-')}`.slice(0, 120),
      ms,
      cpus: 1,
      outputBytes,
      sources: [{ name: `source-${at}`, bytes }, ...(readsShared === 1 ? [shared] : [])],
      after,
    }),
  )
  return { name: recorded.name, tasks }
}

/** Samples a lognormal distribution. */
export function lognormal(dice: Dice, median: number, sigma: number): number {
  const radius = Math.sqrt(-2 * Math.log(1 - dice.fraction()))
  return median * Math.exp(sigma * radius * Math.cos(2 * Math.PI * dice.fraction()))
}

const WINDOW = 100
const MEDIAN_MS = 5_000
const SPREAD = 1.3
const OUTPUT_BYTES = 256 * 1024
const SOURCE_BYTES = 32 * 1024

/** Returns a graph with long-tailed durations and sizes. Each task depends on up to three of the previous 100. */
export function randomGraph(dice: Dice, count: number): TaskGraph {
  const tasks = Array.from({ length: count }, (_, at): Task => {
    const after = new Set<number>()
    for (let left = at === 0 ? 0 : dice.between(0, 3); left > 0; left--)
      after.add(dice.between(Math.max(0, at - WINDOW), at - 1))
    return {
      name: `t${at}`,
      ms: Math.max(1, Math.round(lognormal(dice, MEDIAN_MS, SPREAD))),
      cpus: 1,
      outputBytes: Math.round(lognormal(dice, OUTPUT_BYTES, SPREAD)),
      sources: [{ name: `source-${at}`, bytes: Math.round(lognormal(dice, SOURCE_BYTES, SPREAD)) }],
      after: [...after],
    }
  })
  return { name: 'random', tasks }
}

/** Returns the graph with each duration scaled by a random lognormal factor. */
export function perturbed(graph: TaskGraph, dice: Dice, sigma: number): TaskGraph {
  const tasks = graph.tasks.map((task) => ({
    ...task,
    ms: Math.max(1, Math.round(task.ms * lognormal(dice, 1, sigma))),
  }))
  return { name: graph.name, tasks }
}

/** Returns the graph with renamed blobs, so that it shares none with earlier runs. */
export function salted(graph: TaskGraph, salt: string): TaskGraph {
  const tasks = graph.tasks.map((task) => ({
    ...task,
    name: `${salt}/${task.name}`,
    sources: task.sources.map(({ name, bytes }) => ({ name: `${salt}/${name}`, bytes })),
  }))
  return { name: graph.name, tasks }
}

/** Returns each task's critical path length under `weights`. */
export function criticalPaths(
  graph: { readonly tasks: readonly Pick<Task, 'after'>[] },
  weights: readonly number[],
): number[] {
  const paths = Array.from(graph.tasks, (): number => 0)
  for (let at = graph.tasks.length - 1; at >= 0; at--) {
    const path = (paths[at] ?? 0) + (weights[at] ?? 0)
    paths[at] = path
    for (const before of graph.tasks[at]?.after ?? [])
      paths[before] = Math.max(paths[before] ?? 0, path)
  }
  return paths
}

/** Returns a lower bound on the makespan, ignoring transfers and messages. */
export function lowerBoundMs(
  graph: TaskGraph,
  machines: readonly { readonly cpus: number; readonly speed: number }[],
): number {
  const work = graph.tasks.reduce((sum, { ms, cpus }) => sum + ms * cpus, 0)
  const power = machines.reduce((sum, { cpus, speed }) => sum + cpus * speed, 0)
  const longest = Math.max(
    ...criticalPaths(
      graph,
      graph.tasks.map(({ ms }) => ms),
    ),
  )
  return Math.max(work / power, longest / Math.max(...machines.map(({ speed }) => speed)))
}
