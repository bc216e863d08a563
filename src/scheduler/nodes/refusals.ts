/**
 * Tracks refusals: a node's own checks may refuse one job, all jobs with a derivation name, or all jobs. A refused job
 * waits for another node or for the refusal to expire.
 *
 * Refusals are cleared when the coordinator restarts, or when the node does, since its checks may have changed.
 */
import { REFUSAL_MS_MAX, type AttemptOutcome } from '../../wire/work/work-messages.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import { NO_REFUSALS, type NodeJobRefusal, type Attempt, type Job } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'

/** Maximum number of stored refusals; the oldest is evicted. */
const REFUSALS_MAX = 10_000
/** Minimum duration of a refusal, to prevent a tight retry loop. */
const REFUSAL_MS_MIN = 1_000
/** Delay before a job refused in a subtree is offered to it again; another machine there may accept it. */
const SUBTREE_MS = 30_000

type Outcome = Extract<AttemptOutcome, { kind: 'refused' }>

interface Kept extends NodeJobRefusal {
  readonly scope: string
  readonly peerId: string
}

const ALL = 'all'
const scopeOfJob = (job: Job): string => `job ${job.key}`
const scopeOfName = (name: string): string => `name ${name}`

export class JobRefusalTracker {
  readonly #context: SchedulerContext
  /** Refusals keyed by scope and peer id, oldest first. */
  readonly #kept = new Map<string, Kept>()
  /** Refusals indexed by scope, then by peer id. */
  readonly #byScope = new Map<string, Map<string, Kept>>()
  /** Waiting jobs that at least one node has refused. */
  readonly #barred = new Set<Job>()
  /** When the next refusal expires, or infinity if there is none. */
  nextDeadlineMs = Number.POSITIVE_INFINITY

  constructor(context: SchedulerContext) {
    this.#context = context
  }

  add(attempt: Attempt, node: NodeEntry, { scope, reason, forMs }: Outcome): void {
    const { job, runner } = attempt
    const untilMs =
      this.#context.eventTime.nowMs + Math.min(REFUSAL_MS_MAX, Math.max(REFUSAL_MS_MIN, forMs))
    const by = runner ?? { peerId: node.peerId, name: node.record.name }
    const kept = { node: by.name, reason, untilMs, peerId: by.peerId }
    switch (scope) {
      case 'job':
        this.#keep({ ...kept, scope: scopeOfJob(job) })
        break
      case 'name': {
        // The refused lease carried the first waiter's derivation name; the job's other steps may have other names.
        const [first] = job.waiters
        if (first !== undefined) this.#keep({ ...kept, scope: scopeOfName(first.derivation.name) })
        this.#keep({ ...kept, scope: scopeOfJob(job) })
        break
      }
      case 'all':
        this.#keep({ ...kept, scope: ALL })
        break
    }
    // Only the relay can skip the refusing node, so avoid its whole subtree for a while.
    if (by.peerId !== node.peerId)
      this.#keep({
        ...kept,
        peerId: node.peerId,
        scope: scopeOfJob(job),
        untilMs: Math.min(untilMs, this.#context.eventTime.nowMs + SUBTREE_MS),
      })
    const refuser = this.#context.nodes.get(by.peerId)
    if (refuser !== undefined) this.#context.marks.standing.add(refuser)
  }

  /** Returns the node's refusal of all jobs, if any. */
  ofNode(peerId: string): NodeJobRefusal | undefined {
    return this.#byScope.get(ALL)?.get(peerId)
  }

  /** Returns the node's refusal that covers this job, if any. */
  of(job: Job, peerId: string): NodeJobRefusal | undefined {
    for (const scope of this.#scopesOf(job)) {
      const refusal = this.#byScope.get(scope)?.get(peerId)
      if (refusal !== undefined) return refusal
    }
    return this.ofNode(peerId)
  }

  /** Updates the job's list of nodes that refuse it. Called whenever the job is queued. */
  mark(job: Job): void {
    if (this.#kept.size === 0 && job.refusedBy.size === 0) return
    const found = new Map<string, NodeJobRefusal>()
    if (this.#kept.size > 0)
      for (const scope of this.#scopesOf(job))
        for (const [peerId, refusal] of this.#byScope.get(scope) ?? []) found.set(peerId, refusal)
    job.refusedBy = found.size === 0 ? NO_REFUSALS : found
    if (found.size === 0) this.#barred.delete(job)
    else this.#barred.add(job)
  }

  /** Whether the node has a refusal for the job that was added after the job was queued. */
  hasNew(job: Job, peerId: string): boolean {
    if (this.#kept.size === 0 || job.refusedBy.has(peerId)) return false
    return this.#scopesOf(job).some((scope) => this.#byScope.get(scope)?.has(peerId) === true)
  }

  /** Drops the refusals of a node that has restarted. */
  forget(peerId: string): void {
    for (const kept of [...this.#kept.values()]) if (kept.peerId === peerId) this.#drop(kept)
    this.#requeue()
  }

  tick(): void {
    const { nowMs } = this.#context.eventTime
    if (nowMs < this.nextDeadlineMs) return
    this.nextDeadlineMs = Number.POSITIVE_INFINITY
    for (const kept of [...this.#kept.values()]) {
      if (kept.untilMs <= nowMs) this.#drop(kept)
      else this.nextDeadlineMs = Math.min(this.nextDeadlineMs, kept.untilMs)
    }
    this.#requeue()
  }

  #scopesOf(job: Job): string[] {
    const scopes = new Set([scopeOfJob(job)])
    for (const { derivation } of job.waiters) scopes.add(scopeOfName(derivation.name))
    return [...scopes]
  }

  #keep(kept: Kept): void {
    const id = `${kept.scope} ${kept.peerId}`
    this.#kept.delete(id)
    this.#kept.set(id, kept)
    const scope = this.#byScope.get(kept.scope) ?? new Map<string, Kept>()
    scope.set(kept.peerId, kept)
    this.#byScope.set(kept.scope, scope)
    this.nextDeadlineMs = Math.min(this.nextDeadlineMs, kept.untilMs)
    const [oldest] = this.#kept.values()
    if (this.#kept.size > REFUSALS_MAX && oldest !== undefined) this.#drop(oldest)
  }

  #drop(kept: Kept): void {
    this.#kept.delete(`${kept.scope} ${kept.peerId}`)
    const scope = this.#byScope.get(kept.scope)
    scope?.delete(kept.peerId)
    if (scope?.size === 0) this.#byScope.delete(kept.scope)
    const node = this.#context.nodes.get(kept.peerId)
    if (kept.scope === ALL && node !== undefined) this.#context.marks.standing.add(node)
  }

  #requeue(): void {
    for (const job of [...this.#barred]) {
      if (job.phase !== 'waiting' || job.waiters.size === 0) {
        this.#barred.delete(job)
        continue
      }
      const isOver = [...job.refusedBy.keys()].some(
        (peerId) => !this.#scopesOf(job).some((scope) => this.#byScope.get(scope)?.has(peerId)),
      )
      if (isOver) this.#context.marks.jobs.add(job)
    }
  }
}
