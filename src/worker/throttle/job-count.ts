/** Chooses a build's job count from its lease, and reports the loads of builds and of their worker. Pure. */
import type { BuildLoad, JobCounts, WorkerLoad } from '../../wire/work/build-load.ts'
import type { AttemptMeasurements } from '../../wire/jobs/result.ts'
import { MEMORY_FILL, type BuildCapacity } from './compiler-plan.ts'
import type { MeasuredLoad, ParallelWork } from './load-meter.ts'

/** A worker takes no further job while work that it cannot pause wants this many times its CPUs. */
const OVERLOAD_FACTOR = 2
/** Unreserved memory is reported in steps of this size, so that its noise causes no scheduling. */
const MEMORY_STEP_BYTES = 64 * 2 ** 20

/** A raised count is at most this many times the worker's CPUs. */
const RAISE_FACTOR_MAX = 8
/** The memory of a paused compiler with its driver and shell, and the part of a build's memory that such may take. */
const PAUSED_JOB_BYTES = 32 * 2 ** 20
const PAUSED_MEMORY_SHARE = 1 / 4

export interface JobCount {
  /** The most parallel jobs that the build may ever have on this machine. */
  readonly most: number
  /** Whether that is less than it would be, had the package not run out of memory. */
  readonly isLowered: boolean
  /** Set if it was raised for lenders: what it would be otherwise. */
  readonly usual?: number
  /** Set if it was not raised because the package has failed with a raised count. */
  readonly keepsUsual?: true
}

/** `machine.memoryBytes` is the build's own limit, if it has one. */
export function jobCountOf(counts: JobCounts, machine: BuildCapacity): JobCount {
  const { min, max, limit = Infinity, bytesPerJob = 1, raise, keepsUsual } = counts
  const usual = Math.max(min, Math.min(max, machine.cpus))
  const pausedMax = Math.floor((machine.memoryBytes * PAUSED_MEMORY_SHARE) / PAUSED_JOB_BYTES)
  const raised = Math.min(
    machine.cpus + Math.min(raise?.lenderCpus ?? 0, pausedMax),
    RAISE_FACTOR_MAX * machine.cpus,
    raise === undefined ? usual : (raise.max ?? Infinity),
  )
  const wanted = Math.max(usual, raised)
  const most = Math.max(min, Math.min(wanted, limit, Math.floor(machine.memoryBytes / bytesPerJob)))
  return {
    most,
    isLowered: most < wanted,
    ...(most > usual && { usual }),
    ...(keepsUsual === true && { keepsUsual }),
  }
}

/** Tests that follow a raised count want nearly all of it. Half of the rise, or half as many again, is beyond doubt. */
const isOverloadedBy = (otherCpus: number, { most, usual = most }: JobCount): boolean =>
  most > usual && otherCpus > usual + Math.min(usual, most - usual) / 2

/** `fixedJobs` is the count of a builder that has read it once. */
export function buildLoadOf(
  load: MeasuredLoad,
  {
    fixedJobs,
    hasJobserver,
    jobCount,
  }: { fixedJobs: number | undefined; hasJobserver: boolean; jobCount?: JobCount | undefined },
): BuildLoad {
  const { cpuMs, memoryBytes, running, paused, waitsFor } = load
  // A make that follows the jobserver never wants more than it has, so such a build must be able to grow.
  const wanted = Math.max(1, Math.round(load.wantedCpus)) * (hasJobserver ? 2 : 1)
  return {
    cpus: Math.round(10 * load.cpus) / 10,
    cpuMs,
    memoryBytes,
    running,
    paused,
    ...(waitsFor !== undefined && { waitsFor }),
    ...(fixedJobs !== undefined && {
      jobs: fixedJobs,
      wantedCpus: Math.min(jobCount?.usual ?? fixedJobs, wanted),
    }),
    ...(jobCount?.usual !== undefined && { usualJobs: jobCount.usual }),
    ...(jobCount?.keepsUsual && { keepsUsual: true }),
  }
}

/** Returns the fields of an attempt's measurements that describe its parallel work. */
export function parallelMeasurementsOf(
  work: ParallelWork | undefined,
  { jobCount: count, fixedJobs }: { jobCount: JobCount | undefined; fixedJobs: number | undefined },
): Pick<AttemptMeasurements, 'parallel'> {
  const { neededBytes, cpuWaitMs = 0, memoryWaitMs = 0, width = Infinity } = work ?? {}
  if (count === undefined && neededBytes === undefined) return {}
  return {
    parallel: {
      cpuWaitMs,
      memoryWaitMs,
      ...(fixedJobs !== undefined && { jobs: fixedJobs }),
      ...(count !== undefined && { width: Math.min(count.most, width) }),
      ...(count?.isLowered === true && { isLowered: true }),
      ...(count?.usual !== undefined && { usualJobs: count.usual }),
      ...(count && isOverloadedBy(work?.otherCpusMax ?? 0, count) && { isOverloaded: true }),
      ...(fixedJobs !== undefined && work && { compileCpuMs: work.compileCpuMs }),
      ...(neededBytes !== undefined && { neededBytes }),
    },
  }
}

/** Returns undefined if the reservations cover what the builds use. */
export function workerLoadOf(
  builds: readonly { readonly reservedBytes: number; readonly load: MeasuredLoad }[],
  { cpus, memoryBytes }: BuildCapacity,
): WorkerLoad | undefined {
  let [otherCpus, neededBytes, beyondBytes] = [0, 0, 0]
  for (const { reservedBytes, load } of builds) {
    // No single build may keep other jobs off the machine for its whole run.
    otherCpus += Math.min(cpus, load.otherCpus)
    neededBytes += load.neededBytes
    beyondBytes += Math.max(0, load.neededBytes - reservedBytes)
  }
  const unreservedBytes = Math.floor(beyondBytes / MEMORY_STEP_BYTES) * MEMORY_STEP_BYTES
  // A further build is assumed to need the median, which one large build does not raise.
  const sizes = builds.map(({ load }) => load.neededBytes).toSorted((a, b) => a - b)
  const nextBytes = sizes.length > 1 ? (sizes[Math.floor((sizes.length - 1) / 2)] ?? 0) : 0
  if (beyondBytes > 0 && neededBytes + nextBytes > memoryBytes * MEMORY_FILL)
    return { unreservedBytes, exhausted: 'memory' }
  if (cpus > 0 && Math.round(otherCpus) >= OVERLOAD_FACTOR * cpus)
    return { unreservedBytes, exhausted: 'cpus' }
  return unreservedBytes === 0 ? undefined : { unreservedBytes }
}
