/** The results-only event stream of an open request: all job results so far, then each new result. */
import { attemptsOf, jobState } from '../../../scheduler/explain/views.ts'
import {
  executingNodeOf,
  type Attempt,
  type StepOutcome,
  type OpenRequestState,
  type Request,
  type Step,
} from '../../../scheduler/state/model.ts'
import type { Event, JobResult } from '../../../wire/api/api.ts'
import { decisiveAttempt } from '../../../wire/api/decisive-attempt.ts'
import { isoTimestamp } from '../../../scheduler/explain/cpu-override-view.ts'
import type { EventFeedDeps } from './event-feed.ts'
import { DirectJobUpdates } from './direct-job-updates.ts'
import { readSteps } from '../../../scheduler/state/archive.ts'
import { requestView } from '../../../scheduler/explain/request-view.ts'

/** Time after a message during which results are batched. Short, because a build tool is waiting for each. */
const GATHER_MS = 4
const REQUEST_MS = 1_000
const RESULTS_PER_EVENT_MAX = 256

function resultOf(step: Step, { kind, attempt }: StepOutcome): JobResult {
  const { outputs, failure, cachedMs } = step
  const decisive = kind === 'failed' ? decisiveAttempt(attemptsOf(step)) : attempt
  return {
    name: step.derivation.name,
    job: step.id,
    cached: kind === 'cached',
    node: attempt === undefined ? (failure?.node ?? null) : executingNodeOf(attempt).name,
    buildMs: attempt?.usage?.wallMs ?? 0,
    ...(attempt?.usage && {
      cpuMs: attempt.usage.cpuMs + (attempt.measured?.lending?.movedCpuMs ?? 0),
    }),
    ...(kind === 'cached' && cachedMs !== undefined ? { cachedMs } : {}),
    ...(jobState(step) === 'done' && outputs !== undefined ? { outputs } : {}),
    ...(failure === undefined ? {} : { failure }),
    ...(decisive === undefined ? {} : { attempt: briefOf(decisive) }),
  }
}

function briefOf({ startedAtWall, endedAtWall, phases, exitCode }: Attempt): JobResult['attempt'] {
  const endedAt = endedAtWall === undefined ? null : isoTimestamp(endedAtWall)
  return { startedAt: isoTimestamp(startedAtWall), endedAt, phases, exitCode }
}

/** Returns the names of the running steps that are not yet in `named`, and adds those steps to it. */
function newlyRunning(unfinished: Iterable<Step>, named: WeakSet<Step>): string[] {
  const started = [...unfinished].filter((step) => !named.has(step) && jobState(step) === 'running')
  for (const step of started) named.add(step)
  return started.map(({ derivation }) => derivation.name)
}

/** Returns the transitive dependents of a failed step, which are skipped without an event of their own. */
function skippedAfter(failed: Step): Set<Step> {
  const found = new Set(failed.dependents)
  // Iterating over a Set also visits the elements added during the loop.
  for (const step of found) for (const dependent of step.dependents) found.add(dependent)
  return found
}

/** Yields batches of events until `end` or an abort. A rebuilt job yields a second result. */
export async function* streamJobResults(
  { driver, clock, ownerName, turn }: EventFeedDeps,
  request: Request,
  { unfinished }: OpenRequestState,
  signal: AbortSignal,
): AsyncIterable<readonly Event[]> {
  const untold = new Map<Step, StepOutcome>()
  for (const step of readSteps(request))
    if (step.ending !== undefined) untold.set(step, step.ending)
  const told = new WeakSet<StepOutcome>()
  const named = new WeakSet<Step>()
  const feed = new DirectJobUpdates(driver.scheduler, request)
  let wake: (() => void) | undefined
  const onNews = (): void => wake?.()
  const pause = async (ms: number, isWoken: boolean): Promise<void> => {
    const { promise, resolve } = Promise.withResolvers<void>()
    const timer = clock.setTimer(ms, resolve)
    wake = isWoken ? resolve : undefined
    await promise
    timer.cancel()
  }
  using _ = driver.watch(request.wire.id, {
    onStep: (step) => feed.mark(step),
    onEnded(step, ending) {
      untold.set(step, ending)
      if (ending.kind === 'failed')
        for (const skipped of skippedAfter(step))
          if (skipped.ending !== undefined) untold.set(skipped, skipped.ending)
      onNews()
    },
    onRequest() {
      if (request.state !== 'active' || feed.dueMs < Infinity) onNews()
    },
  })
  signal.addEventListener('abort', onNews, { once: true })
  let requestAtMs = Number.NEGATIVE_INFINITY
  let requestText = ''
  let noticeCount = 0
  try {
    // Wait for the journal, since outputs enter the blob index only once their results are on disk.
    await driver.synced()
    while (!signal.aborted) {
      await turn()
      const hasEnded = request.state !== 'active'
      // Clients rely on the `end` event, so it must be durable first.
      if (hasEnded) await driver.synced()
      const eventTime = driver.moment()
      const at = new Date(eventTime.wallMs).toISOString()
      const isDue = hasEnded || eventTime.nowMs >= requestAtMs + REQUEST_MS
      const view = isDue ? requestView(driver.scheduler, request, ownerName, eventTime) : undefined
      const events: Event[] = []
      if (view !== undefined) {
        const counts = { ...view, failures: [] }
        const text = JSON.stringify({ ...counts, wallMs: 0 })
        const started = newlyRunning(unfinished, named)
        if (started.length > 0) events.push({ type: 'request', at, request: counts, started })
        else if (text !== requestText) events.push({ type: 'request', at, request: counts })
        requestText = text
        requestAtMs = eventTime.nowMs
      }
      for (const text of request.notices.slice(noticeCount))
        events.push({ type: 'notice', at, text })
      noticeCount = request.notices.length
      const results: JobResult[] = []
      for (const [step, ending] of untold) {
        if (step.ending !== ending || told.has(ending)) continue
        told.add(ending)
        results.push(resultOf(step, ending))
      }
      untold.clear()
      const direct = feed.take(eventTime.nowMs)
      if (direct.length > 0) events.push({ type: 'results', at, results: [], direct })
      if (events.length > 0) yield events
      for (let from = 0; from < results.length; from += RESULTS_PER_EVENT_MAX)
        yield [{ type: 'results', at, results: results.slice(from, from + RESULTS_PER_EVENT_MAX) }]
      if (hasEnded && view !== undefined) {
        yield [{ type: 'end', at, request: view }]
        return
      }
      const hasNews = untold.size > 0 || feed.dueMs <= clock.nowMs()
      if (!hasNews && request.state === 'active' && !signal.aborted)
        await pause(Math.min(feed.dueMs, requestAtMs + REQUEST_MS) - clock.nowMs(), true)
      const gatherMs = eventTime.nowMs + GATHER_MS - clock.nowMs()
      if (results.length > 0 && gatherMs > 0) await pause(gatherMs, false)
    }
  } finally {
    signal.removeEventListener('abort', onNews)
  }
}
