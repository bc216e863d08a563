/**
 * The packages of the simulated collection: the real dependencies of graphs/packages.json, with INVENTED durations and
 * memory. Each has a serial part of 20 s plus 5 % of its work, and a parallel part of compiles and tests.
 */
import { Dice } from '../../../test/sim/dice.ts'
import { criticalPaths, loadGraph, lognormal } from '../farm/task-graph.ts'

export const MIB = 2 ** 20
const SEED = 112
/** The recorded graph's durations are those of small packages. */
const WORK_FACTOR = 10
const SERIAL_MS = 20_000
const SERIAL_SHARE = 0.05
/** The part of the parallel work that is a test suite, which no worker can pause. */
const TEST_SHARE = 0.1
/** A package with this much work is written in C++, and asks Nix for the feature `big-parallel`. */
const BIG_MS = 3_600_000
const COMPILE_BYTES_MAX = 2_500 * MIB

export interface Package {
  readonly name: string
  /** Indexes of its dependencies. */
  readonly after: readonly number[]
  readonly serialMs: number
  /** The CPU time of all compiles, and of all tests. */
  readonly compileMs: number
  readonly testMs: number
  /** The memory that one compile grows to. The link, in the second half of the serial part, needs three times as much. */
  readonly compileBytes: number
  readonly isBig: boolean
}

export interface Worker {
  readonly cpus: number
  readonly memoryBytes: number
}

/** Version 2 of each package takes about a tenth more or less than version 1. */
export function collectionOf(version: 1 | 2): Package[] {
  const [dice, drift] = [new Dice(SEED), new Dice(SEED + version)]
  const graph = loadGraph('packages')
  return graph.tasks.map(({ name, ms, after }): Package => {
    const workMs = WORK_FACTOR * ms * (version === 1 ? 1 : lognormal(drift, 1, 0.1))
    const isBig = WORK_FACTOR * ms >= BIG_MS
    const parallelMs = (1 - SERIAL_SHARE) * workMs
    return {
      name: `${name.replace(/^t\d+-/, '')}-7.${version}`,
      after,
      serialMs: SERIAL_MS + SERIAL_SHARE * workMs,
      compileMs: (1 - TEST_SHARE) * parallelMs,
      testMs: TEST_SHARE * parallelMs,
      compileBytes: Math.min(COMPILE_BYTES_MAX, lognormal(dice, (isBig ? 700 : 150) * MIB, 0.7)),
      isBig,
    }
  })
}

/** The longer of the work on all CPUs, and of the critical path with a whole worker of the largest kind for each package. */
export function boundMs(packages: readonly Package[], workers: readonly Worker[]): number {
  const cpus = workers.map((worker) => worker.cpus)
  const msOn = (count: number): number[] =>
    packages.map(({ serialMs, compileMs, testMs }) => serialMs + (compileMs + testMs) / count)
  const sum = (values: readonly number[]): number => values.reduce((a, b) => a + b, 0)
  const paths = criticalPaths({ tasks: packages }, msOn(Math.max(...cpus)))
  return Math.max(sum(msOn(1)) / sum(cpus), ...paths)
}
