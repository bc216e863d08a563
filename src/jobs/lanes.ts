/** Chooses the next job for a build's slots, and its worker: the longest job goes to the fastest free CPU. Pure. */
import type { SlotPool } from '../wire/jobs/direct.ts'
import type { Job } from './port.ts'

/** A worker below this share of the typical speed gets the shortest jobs. */
const SLOW = 0.8
/** A job is not queued behind jobs that are all this many times as long as itself, or as the average job. */
const LONG_JOB_RATIO = 1.2
/** A short job, which others may depend on, is overtaken by at most this many jobs for each slot. */
const OVERTAKES_PER_SLOT_MAX = 16

/** A lane is one worker's slots of one kind. It gets no jobs for a while after a rejection or a failed connection. */
export interface Lane {
  pool: SlotPool
  /** The jobs that the worker has not answered, with their expected times. */
  readonly runs: Set<{ readonly costMs: number }>
  pause?: 'bounced' | 'lost' | undefined
  readonly worker: WorkerHistory
}

/** Moving averages of a build's jobs on one worker, and whether that worker gives queued jobs back. */
export interface WorkerHistory {
  cpuMs: number
  wallMs: number
  allowsWithdrawal: boolean
  /** The id of its machine, once it has answered. */
  machine?: string | undefined
}

interface Waiting {
  readonly job: Pick<Job, 'costMs'>
  /** The number of jobs that had been sent to slots when this one arrived. */
  readonly arrival: number
}

export const costOf = ({ job }: Pick<Waiting, 'job'>): number => job.costMs?.() ?? 0

export const loadOf = ({ runs, pool, pause }: Lane): number =>
  pause ? Infinity : runs.size / pool.slots.length

export const slotCountOf = (lanes: readonly Lane[]): number =>
  lanes.reduce((sum, { pool, pause }) => sum + (pause ? 0 : pool.slots.length), 0)

/** The CPU's speed times the share of it that jobs have got, which a quota or other programs reduce. */
const speedOf = ({ pool: { speed = 1 }, worker: { cpuMs, wallMs } }: Lane): number =>
  speed * (cpuMs > 0 ? Math.min(1, cpuMs / wallMs) : 1)

/** Whether a lane is clearly slower than the median of those about which as much is known. */
function isSlow(lane: Lane, lanes: readonly Lane[]): boolean {
  const alike = lanes.filter(({ worker }) => worker.cpuMs > 0 === lane.worker.cpuMs > 0)
  const speed = speedOf(lane)
  return alike.filter((other) => speed < SLOW * speedOf(other)).length >= alike.length / 2
}

/** Several workers may share a machine. */
const machineOf = ({ worker, pool }: Lane): string => worker.machine ?? pool.peerId

/** Returns the best lane with a free slot, or else the least loaded one whose worker may queue a job. */
export function chooseLane(
  lanes: readonly Lane[],
  mayQueue: (lane: Lane) => boolean,
): Lane | undefined {
  const free = lanes.filter((lane) => loadOf(lane) < 1)
  const byMachine = Map.groupBy(lanes, machineOf)
  // Jobs on one machine share its caches and cores, so a full machine counts as half as fast.
  const speedNow = (lane: Lane): number => {
    const runCount = byMachine.get(machineOf(lane))?.reduce((sum, { runs }) => sum + runs.size, 0)
    return speedOf(lane) / (1 + (runCount ?? 0) / lane.pool.slots.length)
  }
  const emptiestFirst = free.toSorted((a, b) => loadOf(a) - loadOf(b))
  if (free.length > 0) return maxBy(emptiestFirst, speedNow)
  return maxBy(
    lanes.filter((lane) => loadOf(lane) < 2 && mayQueue(lane)),
    (lane) => -loadOf(lane),
  )
}

/** Whether a job would wait long in the lane's queue. Another slot is then free sooner. */
export function isBehindLongJobs({ runs }: Lane, lanes: readonly Lane[], costMs: number): boolean {
  const all = lanes.flatMap((lane) => [...lane.runs])
  const meanMs = all.reduce((sum, run) => sum + run.costMs, 0) / all.length
  return (
    costMs > 0 &&
    runs.values().every((run) => run.costMs > LONG_JOB_RATIO * Math.min(costMs, meanMs))
  )
}

/** Returns the job for `lane`. `waiting` is in order of arrival, which also holds for jobs without an estimate. */
export function chooseJob<T extends Waiting>(
  waiting: readonly ReadonlySet<T>[],
  {
    lane,
    lanes,
    sentCount,
  }: { readonly lane: Lane; readonly lanes: readonly Lane[]; readonly sentCount: number },
): T | undefined {
  const [first] = waiting.find(({ size }) => size > 0) ?? []
  if (first?.job.costMs === undefined) return first
  const all = waiting.flatMap((some) => [...some])
  if (sentCount - first.arrival >= OVERTAKES_PER_SLOT_MAX * slotCountOf(lanes) + all.length)
    return first
  return maxBy(all, isSlow(lane, lanes) ? (one) => -costOf(one) : costOf)
}

/** Returns the first item with the highest value. */
export function maxBy<T>(items: readonly T[], valueOf: (item: T) => number): T | undefined {
  let best: T | undefined
  let bestValue = -Infinity
  for (const item of items) {
    const value = valueOf(item)
    if (value <= bestValue) continue
    best = item
    bestValue = value
  }
  return best
}
