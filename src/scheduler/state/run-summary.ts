/** Summarizes the recent runs of a job as an estimate. Pure. */
import type { OutcomeKind } from '../../wire/work/journal-records.ts'

/** Assumed job duration when there are no measurements at all. */
export const DEFAULT_JOB_DURATION_MS = 10_000
/** Cap on recorded durations, equal to the longest timeout. */
const DURATION_MS_MAX = 30 * 24 * 3600 * 1000
/** Cap on recorded memory and disk use. */
const BYTES_MAX = 2 ** 46
const CPU_SHARE_MAX = 4096
/** Once a key has this many samples, new ones are clamped to within CLAMP_FACTOR of its estimate. */
export const CLAMP_COUNT_MIN = 3
const CLAMP_FACTOR = 8
/** Reserved memory and disk are the 90th percentile times this factor. */
const RESERVE_FACTOR = 1.2

export interface RunMeasurement {
  readonly kind: OutcomeKind
  /** Duration, scaled to a node of relative speed 1. */
  readonly durationMs: number
  /** Peak memory, or 0 if not measured. For a `memory` outcome, the amount that proved insufficient. */
  readonly memoryBytes: number
  readonly diskBytes: number
  /** Average number of CPUs used; 0 if unknown. */
  readonly cpuShare: number
  /** The part of the duration that paused compilers have cost. */
  readonly waitedMs?: number | undefined
  /** The job count of a builder that has read it once. */
  readonly jobs?: number | undefined
  /** The memory that each parallel job needs. Measured only once the package has run out of memory. */
  readonly bytesPerJob?: number | undefined
}

export interface Estimate {
  /** Median duration on a node of relative speed 1, without the waits of paused compilers; at least 1 ms. */
  readonly durationMs: number
  /** 90th percentile of the duration on a node of relative speed 1. */
  readonly durationP90Ms: number
  /** Memory to reserve; 0 if unknown. */
  readonly memoryBytes: number
  readonly diskBytes: number
  /** Average number of CPUs used. */
  readonly cpuShare: number
  /** Number of runs that the durations are based on; 0 for a default estimate. */
  readonly sampleCount: number
  /** With N CPUs the job takes `serialMs + parallelMs / N`. Known only for a builder that reads its job count once. */
  readonly scaling?: { readonly serialMs: number; readonly parallelMs: number } | undefined
  /** Set if the package has run out of memory: what each of its parallel jobs needs. */
  readonly bytesPerJob?: number | undefined
}

export function summarise(outcomes: readonly RunMeasurement[]): Estimate {
  const durations: number[] = []
  const peaks: number[] = []
  const disks: number[] = []
  const shares: number[] = []
  // A timeout is only a lower bound: it is not a sample, but raises the p90 until a run succeeds.
  let cutMs = 0
  // The memory of the last out-of-memory failure, unless a run has succeeded since.
  let shortBytes = 0
  let slowestMs = 0
  let bytesPerJob = 0
  for (const outcome of outcomes) {
    const { kind, durationMs, memoryBytes, diskBytes, cpuShare, waitedMs = 0 } = outcome
    bytesPerJob = Math.max(bytesPerJob, outcome.bytesPerJob ?? 0)
    if (kind === 'limit') cutMs = durationMs
    if (kind === 'memory') shortBytes = memoryBytes
    if (kind !== 'done') continue
    cutMs = 0
    shortBytes = 0
    const ranMs = Math.max(1, durationMs - waitedMs)
    if (waitedMs > 0) slowestMs = Math.max(slowestMs, durationMs)
    insert(durations, ranMs)
    insert(disks, diskBytes)
    if (memoryBytes > 0) insert(peaks, memoryBytes)
    if (cpuShare > 0) insert(shares, (cpuShare * durationMs) / ranMs)
  }
  const durationMs = durations.length === 0 ? DEFAULT_JOB_DURATION_MS : quantile(durations, 0.5)
  return {
    durationMs,
    durationP90Ms: Math.max(durationMs, cutMs, slowestMs, quantile(durations, 0.9)),
    memoryBytes: Math.min(BYTES_MAX, Math.max(reserved(peaks), 2 * shortBytes)),
    diskBytes: reserved(disks),
    cpuShare: shares.length === 0 ? 1 : quantile(shares, 0.5),
    sampleCount: durations.length,
    ...scalingOf(outcomes.findLast(({ kind, jobs = 0 }) => kind === 'done' && jobs > 1)),
    ...(bytesPerJob > 0 && { bytesPerJob }),
  }
}

/** Solves Amdahl's law for a run, from its duration, its CPU time and its job count. */
function scalingOf(run: RunMeasurement | undefined): Pick<Estimate, 'scaling'> {
  if (run === undefined) return {}
  const { durationMs, cpuShare, waitedMs = 0, jobs = 1 } = run
  const ranMs = Math.max(1, durationMs - waitedMs)
  const solvedMs = (ranMs * jobs - cpuShare * durationMs) / (jobs - 1)
  const serialMs = Math.min(ranMs, Math.max(0, solvedMs))
  return { scaling: { serialMs, parallelMs: (ranMs - serialMs) * jobs } }
}

/** Returns the 90th percentile plus a safety margin. */
const reserved = (sorted: readonly number[]): number =>
  sorted.length === 0 ? 0 : Math.ceil(quantile(sorted, 0.9) * RESERVE_FACTOR)

/** Inserts into a sorted list. Faster than `toSorted` for lists this short. */
function insert(sorted: number[], value: number): void {
  let at = sorted.length
  for (; at > 0 && (sorted[at - 1] ?? 0) > value; at -= 1) sorted[at] = sorted[at - 1] ?? 0
  sorted[at] = value
}

/** Returns the `q` quantile of the sorted values, by the nearest-rank method. */
export function quantile(sorted: readonly number[], q: number): number {
  return sorted[Math.min(sorted.length - 1, Math.max(0, Math.ceil(sorted.length * q) - 1))] ?? 0
}

/** Limits the effect of an outlier on the estimate. A lasting change still takes effect over several runs. */
export function clamped(outcome: RunMeasurement, usual: Estimate): RunMeasurement {
  if (usual.sampleCount < CLAMP_COUNT_MIN) return outcome
  const { durationMs } = usual
  return {
    ...outcome,
    durationMs: Math.round(
      Math.min(durationMs * CLAMP_FACTOR, Math.max(durationMs / CLAMP_FACTOR, outcome.durationMs)),
    ),
    memoryBytes:
      usual.memoryBytes === 0
        ? outcome.memoryBytes
        : Math.min(usual.memoryBytes * CLAMP_FACTOR, outcome.memoryBytes),
  }
}

export function sanitised(outcome: RunMeasurement): RunMeasurement {
  return {
    kind: outcome.kind,
    durationMs: Math.max(1, amount(outcome.durationMs, DURATION_MS_MAX)),
    memoryBytes: amount(outcome.memoryBytes, BYTES_MAX),
    diskBytes: amount(outcome.diskBytes, BYTES_MAX),
    cpuShare: Number.isFinite(outcome.cpuShare)
      ? Math.min(CPU_SHARE_MAX, Math.max(0, outcome.cpuShare))
      : 0,
    ...(outcome.waitedMs ? { waitedMs: amount(outcome.waitedMs, DURATION_MS_MAX) } : {}),
    ...(outcome.jobs ? { jobs: amount(outcome.jobs, CPU_SHARE_MAX) } : {}),
    ...(outcome.bytesPerJob ? { bytesPerJob: amount(outcome.bytesPerJob, BYTES_MAX) } : {}),
  }
}

function amount(value: number, max: number): number {
  return Number.isNaN(value) ? 0 : Math.round(Math.min(max, Math.max(0, value)))
}
