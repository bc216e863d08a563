/** Estimates when a running graph will end, from the earlier durations of its jobs. */
import type { EventTime } from '../state/events.ts'
import {
  isAttemptLive,
  isStepUnfinished,
  isSupportingDownload,
  lacksPieces,
  type Job,
  type Request,
} from '../state/model.ts'
import { subtreeCpuCounts } from '../tree/subtree-offer.ts'
import type { ReadonlyScheduler } from './readonly-scheduler.ts'

/** A request has no estimate in its first seconds, so a short one costs nothing. An estimate is reused for as long. */
const ESTIMATE_FRESH_MS = 5_000
/** The share of the unfinished jobs that must have run before. The others count with the typical duration. */
const MEASURED_RATIO_MIN = 0.9
/** A job that has run this many times its 90th percentile shows that its history no longer holds. */
const OVERDUE_FACTOR = 2
/** The waits that end by themselves as other jobs end. */
const PASSING_WAITS: ReadonlySet<string> = new Set([
  'busy',
  'lookup',
  'share',
  'faster',
  'reserved',
  'locality',
])

const estimates = new WeakMap<Request, { atMs: number; endWallMs: number | undefined }>()

/** Returns undefined where there is no basis. */
export function expectedEndOf(
  scheduler: ReadonlyScheduler,
  request: Request,
  { nowMs, wallMs }: EventTime,
): number | undefined {
  const { state, inParts, hold, wire } = request
  if (state !== 'active' || inParts !== undefined || hold !== undefined || lacksPieces(request))
    return undefined
  if (wallMs - wire.submittedAtWall < ESTIMATE_FRESH_MS) return undefined
  let known = estimates.get(request)
  if (known === undefined || nowMs - known.atMs >= ESTIMATE_FRESH_MS) {
    const leftMs = remainingMs(scheduler, request, { nowMs, wallMs })
    known = {
      atMs: nowMs,
      endWallMs: leftMs === undefined ? undefined : Math.round(wallMs + leftMs),
    }
    estimates.set(request, known)
  }
  return known.endWallMs === undefined ? undefined : Math.max(known.endWallMs, wallMs)
}

/** Returns the longer of the critical path, and the remaining work divided by the CPUs that the request gets. */
function remainingMs(
  scheduler: ReadonlyScheduler,
  { steps }: Request,
  { nowMs, wallMs }: Pick<EventTime, 'nowMs' | 'wallMs'>,
): number | undefined {
  let [farmCpus, farmPower] = [0, 0]
  for (const node of scheduler.nodes.values()) {
    const cpus = node.connected && node.state === 'ready' ? subtreeCpuCounts(node).total : 0
    farmCpus += cpus
    farmPower += cpus * node.speed
  }
  const speed = farmPower / farmCpus
  let [count, measuredCount, pathMs, workMs, usedCpus] = [0, 0, 0, 0, 0]
  const queues = new Set<Job['queue']>()
  for (const step of steps.loaded()) {
    if (!isStepUnfinished(step) || isSupportingDownload(step)) continue
    const { derivation, job, criticalMs } = step
    const { durationMs, durationP90Ms, cpuShare, sampleCount } =
      scheduler.state.estimates.of(derivation)
    const attempt = job?.attempts.find(isAttemptLive)
    const cpus = Math.max(cpuShare, derivation.needs.cpus.min)
    const ranMs = attempt === undefined ? 0 : (wallMs - attempt.startedAtWall) * speed
    if (step.hold !== undefined) return undefined
    if (attempt !== undefined) {
      if (sampleCount === 0 || ranMs > OVERDUE_FACTOR * durationP90Ms + ESTIMATE_FRESH_MS)
        return undefined
      usedCpus += cpus
    } else if (job?.phase === 'waiting') {
      // The jobs of a queue wait for the same reason.
      const reason = queues.has(job.queue) ? undefined : scheduler.explainer.reasonOf(step, nowMs)
      if (reason !== undefined && !PASSING_WAITS.has(reason.class)) return undefined
      queues.add(job.queue)
    }
    const doneMs = Math.min(ranMs, durationMs)
    count += 1
    measuredCount += Math.min(1, sampleCount)
    pathMs = Math.max(pathMs, criticalMs - doneMs)
    workMs += (durationMs - doneMs) * cpus
  }
  if (usedCpus === 0 || farmCpus === 0 || measuredCount < MEASURED_RATIO_MIN * count)
    return undefined
  // While jobs are queued, the request has all that it gets beside the other requests.
  return Math.max(pathMs, workMs / (queues.size > 0 ? usedCpus : farmCpus)) / speed
}
