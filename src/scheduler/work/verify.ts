/**
 * Verification (`run.verify`): builds a job on several nodes and compares the results.
 *
 * Each result is a vote. The first build is granted normally. The others start at once on nodes that no waiting job
 * needs, or else when the job reaches the front of its queue again. With enough equal votes one result is committed;
 * any differing vote fails all steps that requested verification. Steps that did not request it use the first vote.
 *
 * Such builds do not lend, but a cached result may have lenders, and so may a build that began before verification was
 * requested. Its lenders then count as its builders. If that leaves too few other machines, it is no vote.
 */
import type { VoteWire } from '../../wire/work/journal-records.ts'
import type { ActionResult } from '../../wire/jobs/result.ts'
import type { FinishedAttempt } from '../../wire/work/work-messages.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { BuilderAvailability } from '../queue/builders.ts'
import type { StepResultAssigner } from './result-assigner.ts'
import type { AttemptFinisher } from './attempts.ts'
import type { AuditFinisher } from './audit-finisher.ts'
import type { DivergenceRecorder } from './divergences.ts'
import type { RequestFinisher } from './requests.ts'
import {
  failureOf,
  isAttemptLive,
  executingNodeOf,
  allJobsOfStep,
  type Attempt,
  type Job,
  type Step,
} from '../state/model.ts'
import {
  buildersOf,
  differingOutputs,
  firstDifferingVote,
  hasVoted,
  isAuditJob,
  machinesOfVote,
  OWN_FAILURES,
  voteOf,
  votesWantedBy,
} from '../state/verification-history.ts'
import { bindUserland } from './bind.ts'
import { isCacheable } from '../state/credentials.ts'
import { sandboxOfVote } from '../match/sandboxes.ts'

type Failed = Extract<FinishedAttempt['outcome'], { kind: 'failed' }>

interface Deps {
  readonly builders: BuilderAvailability
  readonly resultAssigner: StepResultAssigner
  readonly attempts: AttemptFinisher
  readonly endedAudits: AuditFinisher
  readonly divergences: DivergenceRecorder
  readonly requests: RequestFinisher
}

export class BuildVerifier {
  readonly #context: SchedulerContext
  readonly #deps: Deps

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  /** Counts a cached result's builders as votes, and completes the waiters for which those suffice. */
  lookedUp(job: Job, takers: ReadonlySet<Step>, result: ActionResult): void {
    if (job.votesWanted <= 1 || job.waiters.size === 0 || job.votes.length > 0) return
    // All builds share one environment, so the result must suit every waiter.
    if ([...job.waiters].some((step) => !takers.has(step))) return
    const votes = this.#context.state.comparisons.votesFor(result)
    // If too few nodes have the cached result's environment, ignore it and verify from scratch in another.
    const isStuck = !this.#couldGoOn(job, result, votes)
    const isLent = votes.some(({ lenders }) => lenders !== undefined)
    if (isStuck && (isLent || this.#deps.builders.areEnough([...job.waiters], undefined))) return
    for (const vote of votes.slice(0, job.votesWanted))
      this.#context.fact({ type: 'voted', job: job.id, vote })
    const enough = [...job.waiters].filter((step) => votesWantedBy(step) <= job.votes.length)
    this.#deps.resultAssigner.assignAll(job, enough, result, true, job.votes.length)
    bindUserland(this.#context, job.waiters, result.builder.system, result.userland)
  }

  /** Whether enough other nodes have the cached result's userland to complete the verification. */
  #couldGoOn(
    job: Job,
    { action, builder, userland }: ActionResult,
    votes: readonly VoteWire[],
  ): boolean {
    const missing = job.votesWanted - votes.length
    if (missing <= 0) return true
    if (userland === null && builder.isolation !== 'image') return false
    // A lease cannot bar that many nodes, so a relay might give the next build to a lender.
    const isOwnChild = (peerId: string): boolean => {
      const node = this.#context.nodes.get(peerId)
      return node !== undefined && node.bundle === undefined
    }
    if (!votes.every(({ lenders = [] }) => lenders.every(isOwnChild))) return false
    const builders = new Set(votes.flatMap(machinesOfVote))
    const { system } = builder
    const made = { system, userland, builders, sandbox: sandboxOfVote(job, { action, system }) }
    return this.#deps.builders.couldAdd([...job.waiters], missing, made)
  }

  /** Records a validated result as a vote. */
  built(attempt: Attempt, finished: FinishedAttempt, result: ActionResult): void {
    const { job } = attempt
    const { attempts } = this.#deps
    const runner = executingNodeOf(attempt)
    const { wallMs } = this.#context.eventTime
    const vote = { ...voteOf(runner, result), atWall: wallMs }
    if (vote.lenders !== undefined && !this.#isIndependent(job, vote, result)) {
      this.#context.ask({ type: 'found', peerId: runner.peerId, result })
      attempts.end(attempt, 'done', null, finished)
      const takers = [...job.waiters].filter((step) => votesWantedBy(step) <= 1)
      this.#deps.resultAssigner.assignAll(job, takers, result, false)
      return
    }
    const [first] = job.votes
    if (hasVoted(job, vote) || (first !== undefined && first.action !== vote.action)) {
      if (isAttemptLive(attempt))
        attempts.end(
          attempt,
          'lost',
          `${runner.name} gave a result that cannot be compared: ${hasVoted(job, vote) ? 'it has built it before' : 'it was built in another environment'}`,
          finished,
        )
      return
    }
    this.#context.fact({ type: 'voted', job: job.id, vote })
    this.#context.ask({ type: 'found', peerId: runner.peerId, result })
    attempts.end(attempt, 'done', null, finished)
    const isComplete =
      job.votes.length >= job.votesWanted && firstDifferingVote(job.votes) === undefined
    const isForOthers = !isAuditJob(job) && isCacheable(job)
    if (isComplete && finished.outcome.kind === 'built' && isForOthers)
      this.#context.ask({
        type: 'commit',
        peerId: runner.peerId,
        result,
        signed: finished.outcome.result,
      })
  }

  /** Whether a build with lenders shares no machine with the job's other builds, and leaves enough for the rest. */
  #isIndependent(job: Job, vote: VoteWire, result: ActionResult): boolean {
    const builders = buildersOf(job)
    if (hasVoted(job, vote) || vote.lenders?.some((peerId) => builders.has(peerId))) return false
    return this.#couldGoOn(job, result, [...job.votes, vote])
  }

  /** Handles a build failure that contradicts another node's success. Returns false for any other failure. */
  failed(attempt: Attempt, finished: FinishedAttempt, outcome: Failed): boolean {
    const { job } = attempt
    if (job.votesWanted <= 1 || job.votes.length === 0) return false
    const node = executingNodeOf(attempt)
    if (!OWN_FAILURES.includes(outcome.code)) return false
    const { action, system, userland } = attempt
    const { code, message, log } = outcome
    const error = `${code}: ${message}`.slice(0, 1024).toWellFormed()
    const vote: VoteWire = {
      attempt: attempt.id,
      node,
      action,
      system,
      userland,
      outputs: null,
      error,
      log,
      atWall: this.#context.eventTime.wallMs,
    }
    if (hasVoted(job, vote)) {
      // A relay may report a machine that has already voted; do not count it twice.
      const said = `${node.name} is said to have failed what it has built before`
      this.#deps.attempts.end(attempt, 'lost', said, finished)
      return true
    }
    this.#context.fact({ type: 'voted', job: job.id, vote })
    this.#deps.attempts.end(attempt, 'failed', error, finished)
    this.#diverge(job, outcome.logTail)
    return true
  }

  /** Returns a failure message suffix that names the nodes on which the job succeeded; empty if there are none. */
  otherBuilders(job: Job): string {
    const names = job.votes.map(({ node }) => node.name)
    return names.length === 0 ? '' : ` (it was built on ${names.join(', ')})`
  }

  /** Completes the steps that have enough equal votes, or fails them if the votes differ. */
  settle(job: Job): void {
    const { votes } = job
    const [first] = votes
    if (job.phase === 'closed' || first === undefined) return
    if (firstDifferingVote(votes) !== undefined) {
      this.#diverge(job, '')
      return
    }
    const takers = [...job.waiters].filter((step) => votesWantedBy(step) <= votes.length)
    if (takers.length === 0 || first.outputs === null) return
    if (isAuditJob(job)) {
      this.#deps.endedAudits.compared(job, 'equal')
      return
    }
    if (votes.length > 1 && isCacheable(job))
      this.#context.fact({ type: 'verified', action: first.action, votes: [...votes] })
    const { action, outputs, userland, log, node, system } = first
    const made = { action, outputs, userland, exitCode: 0, log, builder: { ...node, system } }
    this.#deps.resultAssigner.assignAll(job, takers, made, false, votes.length)
    if (job.waiters.size === 0) this.#endOthers(job, 'enough nodes have built it')
  }

  #endOthers(job: Job, why: string): void {
    for (const attempt of job.attempts)
      if (isAttemptLive(attempt)) this.#deps.attempts.end(attempt, 'superseded', why)
  }

  #diverge(job: Job, logTail: string): void {
    const { votes } = job
    const [first] = votes
    const dissenter = firstDifferingVote(votes)
    const [waiter] = job.waiters
    if (first === undefined || dissenter === undefined || waiter === undefined) return
    const waiters = [...job.waiters]
    if (isAuditJob(job)) {
      this.#deps.endedAudits.compared(job, dissenter.outputs === null ? 'failed' : 'different')
      return
    }
    this.#context.fact({
      type: 'diverged',
      job: job.id,
      name: waiter.derivation.name,
      request: waiter.request.wire.id,
      found: 'verify',
      votes: [...votes],
      atWall: this.#context.eventTime.wallMs,
    })
    this.#deps.divergences.keep([first, dissenter])
    for (const step of waiters)
      this.#deps.requests.fail(step, {
        ...failureOf(step, 'MESH0405', messageOf(step, first, dissenter)),
        logTail,
      })
    this.#endOthers(job, 'the outputs differ already')
  }
}

function messageOf(step: Step, first: VoteWire, dissenter: VoteWire): string {
  const head = `verify=${votesWantedBy(step)}`
  const attempts = allJobsOfStep(step).flatMap((job) => job.attempts)
  const logs = [first, dissenter].flatMap(({ attempt }) => {
    const at = attempts.findIndex(({ id }) => id === attempt)
    return at === -1 ? [] : [`mesh logs ${step.id} --attempt ${at + 1}`]
  })
  if (first.outputs === null || dissenter.outputs === null) {
    const [good, bad] = first.outputs === null ? [dissenter, first] : [first, dissenter]
    return `${head}: ${good.node.name} built it, and on ${bad.node.name} it failed (${bad.error ?? ''}); logs: ${logs.join(', ')}`
  }
  const names = differingOutputs(first.outputs, dissenter.outputs).map((name) => `"${name}"`)
  return `${head}: ${first.node.name} and ${dissenter.node.name} produced different ${names.join(', ')}; both are kept: mesh jobs diff ${step.id}`
}
