/** Data for `mesh top`: nodes, longest-running attempts, wait reasons and the users' fair-share order. */
import { formatSize } from '../../base/units.ts'
import type { TopSnapshot } from '../../wire/api/api.ts'
import type { EventTime } from '../state/events.ts'
import { subtreeCpuCounts } from '../tree/subtree-offer.ts'
import {
  holdOf,
  isAttemptLive,
  executingNodeOf,
  type Attempt,
  type Job,
  type WaitReason,
} from '../state/model.ts'
import type { ReadonlyScheduler } from './readonly-scheduler.ts'
import { lentCpusView, runningCountOf } from './node-status-view.ts'
import { policyView, isCounted, schedulerTotals, waitReasonOf } from './views.ts'
import type { Requirement } from '../state/requirement.ts'
import { requirementOf } from '../match/requirements.ts'

const NODES_MAX = 1_000
const RUNNING_MAX = 50
const WAITING_MAX = 20
const USERS_MAX = 20

type Waiting = TopSnapshot['waiting'][number]

/** Takes O(open jobs + nodes), so the caller caches the result briefly. */
export function topView(
  scheduler: ReadonlyScheduler,
  eventTime: EventTime,
  by: {
    readonly name: string
    readonly perSecond: NonNullable<TopSnapshot['totals']['perSecond']>
  },
): TopSnapshot {
  const { activeRequests, nodes, cpus, jobs } = schedulerTotals(scheduler)
  const running: Attempt[] = []
  const waiting = new Waitings(scheduler, eventTime)
  for (const open of scheduler.state.openJobs.values())
    for (const job of open) {
      if (job.slot !== undefined) continue
      const live = job.attempts.filter(isAttemptLive)
      running.push(...live)
      if (live.length === 0) waiting.add(job)
    }
  return {
    v: 1,
    at: new Date(eventTime.wallMs).toISOString(),
    name: by.name,
    totals: { nodes, cpus, jobs, requests: { active: activeRequests }, perSecond: by.perSecond },
    nodes: nodesView(scheduler),
    running: running
      .toSorted((a, b) => a.startedAtWall - b.startedAtWall)
      .slice(0, RUNNING_MAX)
      .map((attempt) => runningView(scheduler, attempt, eventTime)),
    waiting: waiting.all(),
    users: scheduler.shares.view().slice(0, USERS_MAX),
  }
}

/** Lists the nodes: those that are not ready first, then the busiest. */
function nodesView(scheduler: ReadonlyScheduler): TopSnapshot['nodes'] {
  return [...scheduler.nodes.values()]
    .filter((node) => isCounted(scheduler, node))
    .map((node) => ({
      name: node.record.name,
      peerId: node.peerId,
      state: node.state,
      cpus: subtreeCpuCounts(node).total,
      busy: Math.min(subtreeCpuCounts(node).total, subtreeCpuCounts(node).busy),
      ...lentCpusView(scheduler, node),
      running: runningCountOf(node),
      note: node.note,
      ...(node.policy === undefined ? {} : { policy: policyView(node.policy) }),
    }))
    .toSorted(
      (a, b) =>
        Number(a.state === 'ready') - Number(b.state === 'ready') ||
        b.busy - a.busy ||
        (a.name < b.name ? -1 : 1),
    )
    .slice(0, NODES_MAX)
}

function runningView(
  scheduler: ReadonlyScheduler,
  attempt: Attempt,
  eventTime: EventTime,
): TopSnapshot['running'][number] {
  const { job } = attempt
  const [step] = [...job.waiters, ...job.shownBy]
  const runner = executingNodeOf(attempt)
  const estimate =
    step === undefined
      ? undefined
      : scheduler.state.estimates.of(step.derivation, attempt.machine !== undefined)
  const speed = scheduler.nodes.get(runner.peerId)?.speed ?? 1
  return {
    job: step?.id ?? job.id,
    name: step?.derivation.name ?? '',
    request: step?.request.wire.id ?? '',
    user: step?.request.wire.user ?? '',
    node: runner.name,
    phase: attempt.state,
    forMs: Math.max(0, eventTime.wallMs - attempt.startedAtWall),
    estimateMs:
      estimate === undefined || estimate.sampleCount === 0
        ? null
        : Math.round(estimate.durationMs / speed),
  }
}

/** Counts waiting jobs by reason. The reason is computed once per queue. */
class Waitings {
  readonly #scheduler: ReadonlyScheduler
  readonly #eventTime: EventTime
  readonly #rows = new Map<string, Waiting>()
  readonly #reasons = new Map<string, WaitReason>()
  #openCount = 0

  constructor(scheduler: ReadonlyScheduler, eventTime: EventTime) {
    this.#scheduler = scheduler
    this.#eventTime = eventTime
  }

  add(job: Job): void {
    const [step] = job.waiters
    if (step === undefined) return
    this.#openCount += job.waiters.size
    const waitedMs = Math.max(0, Math.round(this.#eventTime.nowMs - job.waitingSinceMs))
    this.#count(this.#reasonOf(job), 1, waitedMs)
  }

  /** Returns the counts, largest first, including steps blocked on dependencies. */
  all(): Waiting[] {
    let unsettledCount = 0
    for (const request of this.#scheduler.state.requests.values())
      if (request.state === 'active') unsettledCount += request.unsettledCount
    let startedCount = 0
    for (const open of this.#scheduler.state.openJobs.values())
      for (const job of open)
        if (job.slot === undefined && job.attempts.some(isAttemptLive))
          startedCount += job.waiters.size
    const blockedCount = unsettledCount - this.#openCount - startedCount
    if (blockedCount > 0)
      this.#count({ class: 'inputs', text: 'waiting for other jobs' }, blockedCount, 0)
    return [...this.#rows.values()].toSorted((a, b) => b.count - a.count).slice(0, WAITING_MAX)
  }

  #reasonOf(job: Job): WaitReason {
    const hold = holdOf(job)
    if (hold !== undefined)
      return {
        class: 'held',
        text: `held by ${hold.by}${hold.reason === '' ? '' : `: ${hold.reason}`}`,
      }
    if (job.phase === 'lookup') return { class: 'lookup', text: 'checking the action cache' }
    if (job.notBeforeMs > this.#eventTime.nowMs)
      return { class: 'retry', text: 'tried again soon after a failure of the infrastructure' }
    const known = job.queue === undefined ? undefined : this.#reasons.get(job.queue)
    if (known !== undefined) return known
    const reason = this.#ofQueue(job)
    if (job.queue !== undefined) this.#reasons.set(job.queue, reason)
    return reason
  }

  #ofQueue(job: Job): WaitReason {
    const [step] = job.waiters
    const reason =
      step === undefined ? undefined : waitReasonOf(this.#scheduler, step, this.#eventTime.nowMs)
    if (reason === undefined) return { class: 'busy', text: 'about to start' }
    // The `busy` text contains one job's queue position, so it is replaced below.
    if (reason.class !== 'busy') return { class: reason.class, text: reason.text }
    return {
      class: 'busy',
      text: `waiting for free capacity: ${needsText(requirementOf(job.waiters))}`,
    }
  }

  #count(reason: WaitReason, count: number, waitedMs: number): void {
    const key = `${reason.class} ${reason.text}`
    const row = this.#rows.get(key) ?? {
      class: reason.class,
      text: reason.text,
      count: 0,
      oldestMs: 0,
    }
    this.#rows.set(key, {
      ...row,
      count: row.count + count,
      oldestMs: Math.max(row.oldestMs, waitedMs),
    })
  }
}

/** Formats a requirement, e.g. `x86_64-linux, 4 cpus, 8 GiB memory, kvm`. */
function needsText({ hosts, cpusMin, memoryBytes, diskBytes, features }: Requirement): string {
  return [
    hosts.join(' or '),
    `${cpusMin} ${cpusMin === 1 ? 'cpu' : 'cpus'}`,
    ...(memoryBytes > 0 ? [`${formatSize(memoryBytes)} memory`] : []),
    ...(diskBytes > 0 ? [`${formatSize(diskBytes)} disk`] : []),
    ...features,
  ].join(', ')
}
