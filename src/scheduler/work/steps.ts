/** The steps of requests: which job each waits at, what it is pinned to, and what is run again. */
import { derivedId } from '../../base/random.ts'
import { jobKey } from '../../wire/jobs/derivation.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { Userland } from '../../wire/jobs/environment.ts'
import type { ActionResult } from '../../wire/jobs/result.ts'
import type { Ledger } from '../state/ledger.ts'
import type { Lookups } from '../queue/lookups.ts'
import type { Builders } from '../queue/builders.ts'
import type { Queues } from '../queue/queue.ts'
import { mayUseRun, takesStored } from '../state/credentials.ts'
import { bindingsOfStep, isLive, REWINDS_MAX, runsOf, type Job, type Step } from '../state/model.ts'
import { programsOf } from '../match/programs.ts'
import { resolveStep } from '../state/resolved.ts'
import { isAudit, isAuditJob } from '../state/votes.ts'
import { bind } from './bind.ts'
import type { UserlandChoice } from '../queue/userland-choice.ts'
import {
  fitsStep,
  mayHavePrograms,
  mayHaveUserland,
  mayShareRun,
  mergeUserlands,
} from '../match/userlands.ts'
import { shapeOfStep } from '../state/make-slot.ts'

interface Parts {
  readonly lookups: Lookups
  readonly builders: Builders
  readonly queues: Queues
  readonly userlands: UserlandChoice
}

/** Steps of one job key with the same demand ask the same of a node. */
const demandOf = ({ request, derivation, rebuild }: Step): string =>
  JSON.stringify([request.wire.id, derivation.needs, derivation.run.verify, rebuild])

export class Steps {
  readonly #ledger: Ledger
  readonly #parts: Parts
  /** Of jobs that several steps wait at: one waiter for each `demandOf`. */
  readonly #demands = new WeakMap<Job, Map<string, Step>>()

  constructor(ledger: Ledger, parts: Parts) {
    this.#ledger = ledger
    this.#parts = parts
  }

  /** Lets the step join its job if all its inputs are known. */
  open(step: Step): void {
    const { request } = step
    if (step.phase !== 'blocked' || request.state !== 'active') return
    if (step.dependencies.some((dependency) => dependency.phase !== 'done')) return
    const resolved = resolveStep(step)
    if (resolved === undefined) return
    const key = jobKey(resolved)
    const existing = this.#jobFor(step, key)
    const runs = runsOf(step).length
    const id = existing?.id ?? (runs === 0 ? step.id : derivedId('j', `${step.id}/${runs}`))
    this.#ledger.fact({
      type: 'joined',
      request: request.wire.id,
      derivation: step.derivation.name,
      job: id,
      key,
    })
    const job = this.#ledger.state.jobs.get(id)
    if (job === undefined) return
    step.joinedMs = this.#ledger.moment.nowMs
    if (existing === undefined) {
      job.waitingSinceMs = step.joinedMs
      if (!takesStored(job)) this.#ledger.enqueue(job)
      else {
        this.#parts.lookups.begun(job)
        this.#ledger.ask({ type: 'lookup', job: id, key })
      }
      return
    }
    const demands = this.#demands.get(job) ?? new Map<string, Step>()
    this.#demands.set(job, demands.set(demandOf(step), step))
    const [vote] = job.votes
    if (vote !== undefined) bind(this.#ledger, [step], vote.system, vote.userland)
    const live = job.attempts.find(isLive)
    if (live !== undefined) {
      bind(this.#ledger, [step], live.system, live.userland)
      this.#ledger.tell(live.node)
    }
  }

  /** An open job of the key that the step may wait at; a running job is preferred. */
  #jobFor(step: Step, key: Digest): Job | undefined {
    const running = this.runningJobFor(step, key)
    if (running !== undefined) return running
    for (const job of this.#ledger.state.openJobs.get(key) ?? [])
      if (this.#canJoin(step, job)) return job
    return undefined
  }

  /** A running job of the key that the step may wait at. */
  runningJobFor(step: Step, key: Digest): Job | undefined {
    for (const job of this.#ledger.state.openJobs.get(key) ?? [])
      if (job.phase === 'leased' && this.#canJoin(step, job)) return job
    return undefined
  }

  /** Whether the step may wait at the job: the same secrets, the same look-up rule, userlands that may be mixed, and no asking for too much. */
  #canJoin(step: Step, job: Job): boolean {
    if (job.phase === 'closed' || !mayUseRun(step, job)) return false
    // The job may be running in a slot already, whatever else the step needs.
    if (job.shape !== undefined && job.shape !== shapeOfStep(step)) return false
    // A stored result, or a vote from before, may have just the outputs that were lost.
    const isOld = job.phase === 'lookup' || job.votes.length > 0
    if (step.rebuild && !job.rebuild && isOld) return false
    // Comparing each of n equal steps with all waiters would take n² steps, and it adds nothing to a job that has one.
    const equal = this.#demands.get(job)?.get(demandOf(step))
    const addsNothing = equal !== undefined && job.waiters.has(equal)
    if (!addsNothing && ![...job.waiters].every((other) => mayShareRun(step, other))) return false
    // With a job of its own the step gets the stored result that the waiters of this one cannot use.
    if (!step.rebuild && job.passedOver.some((result) => this.mayUse(step, result))) return false
    // Outputs of an audit are not used, and an audit ends as soon as a job needs its node.
    if (isAudit(step) || isAuditJob(job)) return false
    if (!job.votes.every(({ userland, system }) => fitsStep(userland, system, step))) return false
    if (job.phase !== 'leased')
      return (
        addsNothing ||
        ((this.isPossible([...job.waiters, step], job) || !this.isPossible([step])) &&
          this.shortOfPrograms([...job.waiters, step]).length === 0)
      )
    return job.attempts.filter(isLive).every(({ userland, system }) => {
      if (userland === null) return true
      const isBound = bindingsOfStep(step).has(system)
      return isBound
        ? fitsStep(userland, system, step) && this.isServed(step, system, userland)
        : this.#suits(step, system, userland)
    })
  }

  /** Whether the step may use the stored result, and the rest of its request can then still be built. */
  mayUse(step: Step, { userland, builder: { system } }: ActionResult): boolean {
    if (!fitsStep(userland, system, step)) return false
    // Without any worker everything that is stored is used: what is not stored has to wait in any case.
    const hasWorkers = this.#ledger.nodes
      .values()
      .some((node) => node.connected && node.environments.length > 0)
    return !hasWorkers || this.isServed(step, system, userland)
  }

  /** Whether a machine is there for the rest of the step's request once something made with `userland` is mixed into it. */
  isServed(step: Step, system: string, userland: Userland | null): boolean {
    if (userland === null) return true
    const bound = bindingsOfStep(step).get(system)
    const merged = mergeUserlands(bound, userland)
    // A request that has this userland already gains nothing by a run of its own.
    if (bound !== undefined && countOf(merged) === countOf(bound)) return true
    const { nodes, isRecovering } = this.#ledger
    return (
      // The node that made the results may be about to come back.
      (isRecovering ||
        nodes
          .values()
          .some((node) => this.#ledger.isHere(node) && mayHaveUserland(node, system, merged))) &&
      this.#suits(step, system, merged)
    )
  }

  /**
   * The waiters of one job whose requests need programs or a userland that the node chosen for all waiters together may
   * lack.
   */
  shortOfPrograms(waiters: readonly Step[]): Step[] {
    if (waiters.length <= 1) return []
    const { queues, userlands } = this.#parts
    const { programs, bindings } = queues.wishesOf(waiters)
    const together = new Set(programs)
    return waiters.filter(
      (step) =>
        queues.wishesOf([step]).programs.some((program) => !together.has(program)) ||
        [...bindings].some(
          ([system, one]) =>
            // A request that has its userland already gains nothing by a run of its own.
            !step.isIndependent &&
            !bindingsOfStep(step).has(system) &&
            !userlands.suits(step.request, system, one),
        ),
    )
  }

  /**
   * Whether the rest of the step's request can be built with the userland, and some node with it has all programs that
   * the request declares; also true if no userland is better.
   */
  #suits(step: Step, system: string, userland: Userland): boolean {
    const { queues, userlands } = this.#parts
    if (step.isIndependent) return true
    if (!userlands.suits(step.request, system, userland)) return false
    const declared = programsOf(step.request, system)
    if (declared.length === 0) return true
    // If no node that the step itself may run on has a program, a build of its own would lack it too.
    const wished = new Set(queues.wishesOf([step]).programs)
    const programs = declared.filter((program) => wished.has(program))
    const { nodes, isRecovering } = this.#ledger
    return (
      // The node that has them may be about to come back.
      isRecovering ||
      nodes.values().some((node) => mayHaveUserland(node, system, userland, programs)) ||
      !nodes.values().some((node) => mayHavePrograms(node, system, programs))
    )
  }

  /** Whether there are nodes that may ever run a job of these waiters, as many as are to; `job` is theirs where they have one. */
  isPossible(waiters: readonly Step[], job?: Job): boolean {
    return this.#parts.builders.areEnough(waiters, job)
  }

  /** The step waits for its inputs again. Its job is given up if no other step needs it. */
  reopen(step: Step): void {
    this.#ledger.fact({
      type: 'reopened',
      request: step.request.wire.id,
      derivation: step.derivation.name,
    })
  }

  /** Makes the producer of a lost output run again; false when it did so too often. */
  rewind(producer: Step, what: string): boolean {
    if (producer.rewinds >= REWINDS_MAX) return false
    const { request } = producer
    this.#ledger.fact({
      type: 'rewound',
      request: request.wire.id,
      derivation: producer.derivation.name,
    })
    this.#ledger.notice(
      request,
      `an output of ${producer.derivation.name} was lost (${what}); it is built again, ${producer.rewinds} of ${REWINDS_MAX}`,
    )
    this.open(producer)
    return true
  }

  lost(requestId: string, derivation: string): void {
    const step = this.#ledger.state.requests.get(requestId)?.steps.get(derivation)
    if (step === undefined || step.phase !== 'done' || step.request.state === 'cancelled') return
    this.replace(step, 'asked for after the request was done')
  }

  /** Has the lost output of a requested step built again, or says that this was done too often. */
  replace(step: Step, what: string): void {
    if (this.rewind(step, what)) return
    const notice = `an output of ${step.derivation.name} was lost again and is not built more than ${REWINDS_MAX} times`
    if (!step.request.notices.includes(notice)) this.#ledger.notice(step.request, notice)
  }
}

/** How many programs the userland names. */
const countOf = ({ tools }: Userland): number => Object.keys(tools).length
