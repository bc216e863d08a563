/** Types and helpers for benchmarks. Each `bench/<folder>/<subject>.bench.ts` exports a `subject`. */

export interface Figure {
  readonly value: number
  readonly unit: string
  /** The baseline's value from the same run, or a text that cites published results. */
  readonly peer?: number | string
  /** value / peer, unless the figure's name says otherwise. */
  readonly ratio?: number
  /** The least and the greatest ratio of the rounds. */
  readonly range?: readonly [number, number]
}

/** Figures by name, in table order. */
export type Figures = Readonly<Record<string, Figure>>

export interface Context {
  /** Aborts the run. The benchmark must then stop the processes that it started. */
  readonly signal: AbortSignal
  /** Prints a progress message. */
  readonly log: (line: string) => void
  /** `quick` finishes within a few minutes, and `long` has no limit. Many subjects have only one size. */
  readonly scale: 'quick' | 'long'
}

export interface Subject {
  readonly name: string
  /** Why the subject has no smallest size, if so. `--smallest` then only loads it, which checks its variables. */
  readonly whyNotSmall?: string
  run(context: Context): Promise<Figures>
}

/** `BENCH_CASES` is a regular expression that chooses cases by their names. */
export const CASES = process.env['BENCH_CASES'] ?? ''
export const isChosen = (name: string): boolean => new RegExp(CASES).test(name)

/** `--smallest` shows only that a benchmark still works: its figures mean nothing, and are not stored. */
export const IS_SMALLEST = process.argv.includes('--smallest')
export const sized = <T>(usual: T, smallest: T): T => (IS_SMALLEST ? smallest : usual)

/** Returns the positive number in an environment variable, or `usual` if it is not set. */
export function setting(name: string, usual: number): number {
  const text = process.env[name]
  if (text === undefined) return usual
  if (!(Number(text) > 0)) throw new Error(`${name} must be a positive number, and is "${text}"`)
  return Number(text)
}

/** Returns a figure with its baseline and their ratio. The ratio is omitted if the baseline is 0. */
export function compared(value: number, unit: string, peer: number): Figure {
  const both = { value: rounded(value), unit, peer: rounded(peer) }
  return peer === 0 ? both : { ...both, ratio: rounded(value / peer) }
}

export function figure(value: number, unit: string, peer?: string): Figure {
  return { value: rounded(value), unit, ...(peer === undefined ? {} : { peer }) }
}

/** Four digits: more would be noise. */
function rounded(value: number): number {
  return Number(value.toPrecision(4))
}

/** The value below which `share` of the samples lie, by nearest rank. Samples: at least one, in any order. */
export function quantile(samples: readonly number[], share: number): number {
  const sorted = samples.toSorted((a, b) => a - b)
  const value = sorted[Math.min(sorted.length - 1, Math.floor(share * sorted.length))]
  if (value === undefined) throw new Error('no samples')
  return value
}

export const median = (samples: readonly number[]): number => quantile(samples, 0.5)

/** Returns the median of a figure and of its baseline across rounds. */
function medianOf(rounds: readonly Figure[]): Figure {
  const [value, unit] = [median(rounds.map((each) => each.value)), rounds[0]?.unit ?? '']
  const peers = rounds.flatMap(({ peer }) => (typeof peer === 'number' ? peer : []))
  return peers.length === 0 ? figure(value, unit) : compared(value, unit, median(peers))
}

/** Like `medianOf`, for rounds that have run each tool once. The ratio is the median of the rounds' own, which cancels drift. */
export function pairedMedianOf(rounds: readonly Figure[]): Figure {
  const ratios = rounds.flatMap(({ ratio }) => ratio ?? [])
  if (ratios.length < 2) return medianOf(rounds)
  const range = [Math.min(...ratios), Math.max(...ratios)] as const
  return { ...medianOf(rounds), ratio: median(ratios), range }
}

const byName = (rounds: readonly Figures[], merge: (all: Figure[]) => Figure): Figures =>
  Object.fromEntries(
    Object.keys(rounds[0] ?? {}).map((name) => [
      name,
      merge(rounds.flatMap((round) => round[name] ?? [])),
    ]),
  )

export const mediansOf = (rounds: readonly Figures[]): Figures => byName(rounds, medianOf)
export const pairedMediansOf = (rounds: readonly Figures[]): Figures =>
  byName(rounds, pairedMedianOf)

export const mean = (samples: readonly number[]): number =>
  samples.reduce((sum, sample) => sum + sample, 0) / samples.length

/** Milliseconds that `work` took. */
export async function timed(work: () => Promise<unknown>): Promise<number> {
  const started = performance.now()
  await work()
  return performance.now() - started
}

/** Times a program that has just been spawned. This excludes forking this large process, which takes 5 ms or more. */
export const timedFromNow = (running: Promise<unknown>): Promise<number> => timed(() => running)

/** Yields to the event loop, so that signals are handled during synchronous work. */
export const breathe = (): Promise<void> => new Promise((resolve) => void setImmediate(resolve))
