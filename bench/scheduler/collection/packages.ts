/**
 * The packages of a simulated collection. Their durations and dependencies come from a file of measurements, or from the
 * built-in graph, whose durations are INVENTED. The memory of a compile is always invented.
 */
import { readFileSync } from 'node:fs'
import { z } from 'zod'
import { Dice } from '../../../test/sim/dice.ts'
import { criticalPaths, loadGraph, lognormal } from '../farm/task-graph.ts'

export const MIB = 2 ** 20
const SEED = 112
/** The recorded graph's durations are those of small packages. */
const WORK_FACTOR = 10
/** The serial share of the CPU time of Spack's and Yocto's 382 packages, by the CPU seconds that a package stays below. */
const SERIAL_SHARES = [
  [10, 0.84],
  [30, 0.69],
  [100, 0.5],
  [300, 0.41],
  [3_000, 0.3],
] as const
const LARGEST_SERIAL_SHARE = 0.05
/** The part of a built-in package's parallel work that is a test suite, which no worker can pause. */
const TEST_SHARE = 0.1
/** A package with this much work is written in C++, and asks Nix for the feature `big-parallel`. */
const BIG_MS = 3_600_000
const COMPILE_BYTES_MAX = 2_500 * MIB

interface MeasuredPackage {
  readonly name: string
  /** Indexes of its dependencies. */
  readonly after: readonly number[]
  readonly serialMs: number
  /** The CPU time of all compiles, and of all tests. */
  readonly compileMs: number
  readonly testMs: number
}

export interface Package extends MeasuredPackage {
  /** The memory that one compile grows to. The link, in the second half of the serial part, needs three times as much. */
  readonly compileBytes: number
  readonly isBig: boolean
}

export interface PackageGraph {
  /** Where the durations come from. */
  readonly credit: string
  readonly packages: readonly MeasuredPackage[]
}

export interface Worker {
  readonly cpus: number
  readonly memoryBytes: number
}

const COLUMNS = 'name unpack configure buildSerial buildParallel install dependencies'
const Seconds = z.number().min(0)
const Rows = z
  .array(
    z.tuple([z.string(), Seconds, Seconds, Seconds, Seconds, Seconds, z.array(z.int().min(0))]),
  )
  .min(1)
  .refine(
    (rows) => rows.every((row, at) => row[6].every((before) => before < at)),
    'a dependency must be the index of an earlier row',
  )
  .refine((rows) => new Set(rows.map(([name]) => name)).size === rows.length, 'a name is repeated')
const Durations = z.object({
  graphs: z.record(
    z.string(),
    z.object({ credit: z.string(), columns: z.array(z.string()), packages: z.unknown() }),
  ),
})

/** Returns the graphs of a file by name, without those that have other columns. bench/results/README.md has the format. */
export function readGraphs(file: string): Map<string, PackageGraph> {
  const parse = <T>(schema: z.ZodType<T>, value: unknown, what: string): T => {
    const { data, error } = schema.safeParse(value)
    if (error !== undefined) throw new Error(`${what}: ${z.prettifyError(error)}`)
    return data
  }
  const { graphs } = parse(Durations, JSON.parse(readFileSync(file, 'utf8')), file)
  const usable = Object.entries(graphs).filter(([, { columns }]) => columns.join(' ') === COLUMNS)
  if (usable.length === 0) throw new Error(`${file} has no graph with the columns ${COLUMNS}`)
  return new Map(
    usable.map(([graph, { credit, packages: rows }]) => {
      const packages = parse(Rows, rows, `${file}, graph ${graph}`).map(
        ([name, unpack, configure, serial, parallel, install, after]) => ({
          name,
          after,
          serialMs: 1000 * (unpack + configure + serial + install),
          compileMs: 1000 * parallel,
          testMs: 0,
        }),
      )
      return [graph, { credit, packages }]
    }),
  )
}

/** The real dependencies of graphs/packages.json. Each package is as serial as measured ones of its size. */
export function builtInGraph(): PackageGraph {
  const packages = loadGraph('packages').tasks.map(({ name, ms, after }) => {
    const workMs = WORK_FACTOR * ms
    const [, serialShare = LARGEST_SERIAL_SHARE] =
      SERIAL_SHARES.find(([seconds]) => workMs < 1000 * seconds) ?? []
    const parallelMs = (1 - serialShare) * workMs
    return {
      name: name.replace(/^t\d+-/, ''),
      after,
      serialMs: serialShare * workMs,
      compileMs: (1 - TEST_SHARE) * parallelMs,
      testMs: TEST_SHARE * parallelMs,
    }
  })
  return { credit: 'invented durations', packages }
}

export function copiesOf({ credit, packages }: PackageGraph, count: number): PackageGraph {
  const copies = Array.from({ length: count }, (_, copy) =>
    packages.map((each) => ({
      ...each,
      name: `${each.name}-copy${copy}`,
      after: each.after.map((at) => copy * packages.length + at),
    })),
  )
  return { credit, packages: copies.flat() }
}

/** Version 2 of each package has the graph's durations, and version 1 takes about a tenth more or less. */
export function versionOf({ packages }: PackageGraph, version: 1 | 2, seed = SEED): Package[] {
  const [dice, drift] = [new Dice(seed), new Dice(seed + 1)]
  return packages.map(({ name, after, serialMs, compileMs, testMs }): Package => {
    const factor = version === 2 ? 1 : lognormal(drift, 1, 0.1)
    const isBig = serialMs + compileMs + testMs >= BIG_MS
    return {
      name: `${name}-7.${version}`,
      after,
      serialMs: factor * serialMs,
      compileMs: factor * compileMs,
      testMs: factor * testMs,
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
