/**
 * Computes how busy the farm was during a request, and what limited the request. Pure.
 *
 * The request ended with a chain of jobs, each of which waited for the one before. The limit is what took most of that
 * chain's time.
 */
import type { RequestLimit, RequestUtilization } from '../../wire/api/utilization.ts'
import type { Attempt, FarmTime, Request, Step } from '../state/model.ts'
import { isOutOfMemory } from '../state/run-statistics.ts'

/** A shorter request has no utilization: its jobs' loads are not measured, and its time goes to starting them. */
const MEASURED_MS_MIN = 5_000
/** On a farm whose CPUs are used or allotted to this degree, jobs wait for CPUs and not for a particular worker. */
const BUSY = 0.75
/** The jobs' own run time counts less than a wait, because a user can remove a wait. */
const RUN_WEIGHT = 0.5

interface Link {
  readonly step: Step
  readonly attempt: Attempt
  readonly endedAtWall: number
}

export function utilizationOf(request: Request, now: FarmTime): RequestUtilization | undefined {
  const { farmBefore: before, inParts, steps, wire } = request
  if (before === undefined || inParts !== undefined) return undefined
  const [forMs, offeredMs] = [now.atMs - before.atMs, now.offeredMs - before.offeredMs]
  const chain = forMs < MEASURED_MS_MIN ? [] : chainEndingWith(lastOf(steps.values()))
  if (chain.length === 0 || offeredMs <= 0) return undefined
  const busy = Math.min(1, (now.usedMs - before.usedMs) / offeredMs)
  const isFull = Math.max(busy, (now.allottedMs - before.allottedMs) / offeredMs) >= BUSY
  const spentMs: Record<RequestLimit, number> = {
    dependencies: 0,
    cpus: 0,
    memory: 0,
    workers: 0,
    transfers: 0,
  }
  let readyAtWall = wire.submittedAtWall
  let longest = { name: '', ms: -1 }
  for (const { step, attempt, endedAtWall } of chain) {
    const { fetch = 0, build = 0, upload = 0 } = attempt.phases
    const { cpuWaitMs = 0, memoryWaitMs = 0 } = attempt.measured?.parallel ?? {}
    const queuedMs = Math.max(0, endedAtWall - readyAtWall - fetch - build - upload)
    const wasRetried = attempt.job.attempts.some(isOutOfMemory)
    spentMs[wasRetried ? 'memory' : isFull ? 'cpus' : 'workers'] += queuedMs
    spentMs.transfers += fetch + upload
    spentMs.cpus += cpuWaitMs
    spentMs.memory += memoryWaitMs
    spentMs.dependencies += Math.max(0, build - cpuWaitMs - memoryWaitMs)
    if (build > longest.ms) longest = { name: step.derivation.name, ms: build }
    readyAtWall = Math.max(readyAtWall, endedAtWall)
  }
  return {
    cpus: Math.round(offeredMs / forMs),
    busy: Math.round(100 * busy) / 100,
    limit: limitOf(spentMs, busy),
    chain: { jobs: chain.length, longest: longest.name, longestMs: longest.ms, spentMs },
  }
}

function limitOf(spentMs: Record<RequestLimit, number>, busy: number): RequestLimit {
  let limit: RequestLimit = 'dependencies'
  for (const each of ['cpus', 'memory', 'workers', 'transfers'] as const)
    if (spentMs[each] > spentMs[limit] * (limit === 'dependencies' ? RUN_WEIGHT : 1)) limit = each
  // A chain that ran without a pause on a busy farm would have run faster with more CPUs.
  return limit === 'dependencies' && busy >= BUSY ? 'cpus' : limit
}

/** Returns the step that was built last, if any was. */
function lastOf(steps: Iterable<Step>): Link | undefined {
  let last: Link | undefined
  for (const step of steps) {
    const attempt = step.cached
      ? undefined
      : step.job?.attempts.findLast(({ state }) => state === 'done')
    const endedAtWall = attempt?.endedAtWall
    if (
      attempt !== undefined &&
      endedAtWall !== undefined &&
      endedAtWall > (last?.endedAtWall ?? -1)
    )
      last = { step, attempt, endedAtWall }
  }
  return last
}

/** Returns the chain from its first step on. */
function chainEndingWith(last: Link | undefined): Link[] {
  const chain: Link[] = []
  for (let link = last; link !== undefined; link = lastOf(link.step.dependencies)) chain.push(link)
  return chain.toReversed()
}
