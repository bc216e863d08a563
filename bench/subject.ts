/** What a bench measures and how it says so: one file `bench/<subject>.bench.ts` exports a `subject`. */

export interface Figure {
  readonly value: number
  readonly unit: string
  /** The same measured for a peer in the same run, or in words what others report. */
  readonly peer?: number | string
  /** value / peer, or what the name of the figure says. */
  readonly ratio?: number
}

/** By name, in the order of the table. */
export type Figures = Readonly<Record<string, Figure>>

export interface Context {
  /** Ends the run; whoever is interrupted stops what it started. */
  readonly signal: AbortSignal
  /** What is being done, for the person who waits. */
  readonly log: (line: string) => void
  /** `quick` ends within a few minutes; `long` takes what it needs. Many subjects know one size only. */
  readonly scale: 'quick' | 'long'
}

export interface Subject {
  readonly name: string
  run(context: Context): Promise<Figures>
}

/** `BENCH_CASES` is a regular expression that chooses cases by their names. */
export const CASES = process.env['BENCH_CASES'] ?? ''
export const isChosen = (name: string): boolean => new RegExp(CASES).test(name)

/** A figure next to the same of a peer; there is no ratio to nothing. */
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

/** Of rounds with the same figures: each has the median of its values, beside the median of its peer's. */
export function mediansOf(rounds: readonly Figures[]): Figures {
  const figures = Object.entries(rounds[0] ?? {}).map(([name, { unit }]): [string, Figure] => {
    const all = rounds.flatMap((round) => round[name] ?? [])
    const value = median(all.map((each) => each.value))
    const peers = all.flatMap(({ peer }) => (typeof peer === 'number' ? peer : []))
    return [name, peers.length === 0 ? figure(value, unit) : compared(value, unit, median(peers))]
  })
  return Object.fromEntries(figures)
}

export const mean = (samples: readonly number[]): number =>
  samples.reduce((sum, sample) => sum + sample, 0) / samples.length

/** Milliseconds that `work` took. */
export async function timed(work: () => Promise<unknown>): Promise<number> {
  const started = performance.now()
  await work()
  return performance.now() - started
}

/** Milliseconds that a program takes which has just been started: without the fork of this large process, 5 ms and more. */
export const timedFromNow = (running: Promise<unknown>): Promise<number> => timed(() => running)

/** Lets an interrupt arrive between pieces of work that never wait. */
export const breathe = (): Promise<void> => new Promise((resolve) => void setImmediate(resolve))
