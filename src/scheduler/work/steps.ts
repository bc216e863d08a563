/** Attaches steps to jobs, sharing a job between steps where possible, and rewinds steps with lost outputs. */
import { derivedId } from '../../base/random.ts'
import { jobKey } from '../../wire/jobs/derivation.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { Userland } from '../../wire/jobs/environment.ts'
import type { ActionResult } from '../../wire/jobs/result.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { PendingCacheLookups } from '../queue/lookups.ts'
import type { PathQuestions } from '../queue/path-questions.ts'
import type { BuilderAvailability } from '../queue/builders.ts'
import type { JobClassQueues } from '../queue/queue.ts'
import { secretsAllowSharing, acceptsCachedResult } from '../state/credentials.ts'
import {
  allJobsOfStep,
  isAttemptLive,
  isInPieces,
  lacksPieces,
  requiredUserlandsOf,
  REWINDS_MAX,
  type Attempt,
  type Job,
  type Step,
} from '../state/model.ts'
import { declaredHostProgramsOf } from '../match/programs.ts'
import { resolveAsSubmitted, withReplacedInputs } from '../state/resolved.ts'
import { isAudit, isAuditJob } from '../state/verification-history.ts'
import type { CacheFreshnessChecker } from './freshness.ts'
import { bindUserland } from './bind.ts'
import type { UserlandChoice } from '../queue/userland-choice.ts'
import {
  userlandSuitsStep,
  mayHavePrograms,
  mayHaveUserland,
  canShareJob,
  mergeUserlands,
} from '../match/userlands.ts'
import { slotKindOfStep } from '../state/make-slot.ts'
import { missingInputsOf, waitsForDependency } from '../state/dependencies.ts'
import { dependsOnSandbox } from '../../wire/jobs/sandbox-revision.ts'
import { isOutdatedNixBuild } from '../../wire/jobs/nix-revision.ts'
import { sandboxOfAttempt } from '../match/sandboxes.ts'

interface Deps {
  readonly freshness: CacheFreshnessChecker
  readonly lookups: PendingCacheLookups
  readonly pathQuestions: PathQuestions
  readonly builders: BuilderAvailability
  readonly queues: JobClassQueues
  readonly userlands: UserlandChoice
}

/** The work of one slice, some tens of milliseconds, in units of one input. Creating a job costs as much as OPEN_COST. */
const SLICE_COST_MAX = 2_000
const OPEN_COST = 20
const SLICE_PAUSE_MS = 5
const OUTDATED_NOTICE =
  'mesh 0.5 or earlier has planned these builds of Nix or Guix, so their outputs may be wrong, and are neither cached nor served: submit them again'

/** Returns a key that is equal for steps of one job that have the same requirements. */
const demandOf = ({ request, derivation, rebuild }: Step): string =>
  JSON.stringify([request.wire.id, derivation.needs, derivation.run.verify, rebuild])

export class StepJobLinker {
  readonly #context: SchedulerContext
  readonly #deps: Deps
  /** For each shared job, one representative of each group of waiters with the same request and requirements. */
  readonly #demands = new WeakMap<Job, Map<string, Step>>()
  /** Steps of large graphs that may be able to start. At most one list per step, and one per request. */
  readonly #backlog: Iterator<Step, undefined>[] = []
  #backlogDueMs = 0

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  get nextDeadlineMs(): number {
    return this.#backlog.length === 0 ? Number.POSITIVE_INFINITY : this.#backlogDueMs
  }

  /** Opens those of one request's steps that can start. A large graph's are opened in slices, between other events. */
  openAll(steps: readonly Step[]): void {
    const [first] = steps
    if (first === undefined || !isInPieces(first.request)) for (const step of steps) this.open(step)
    else if (this.#backlog.push(steps.values()) === 1)
      this.#backlogDueMs = this.#context.eventTime.nowMs + SLICE_PAUSE_MS
  }

  tick(): void {
    let left = SLICE_COST_MAX
    while (left > 0 && this.#backlog.length > 0) {
      const step = this.#backlog.at(-1)?.next().value
      if (step === undefined) {
        this.#backlog.pop()
        continue
      }
      const { job } = step
      this.open(step)
      left -= step.job === job ? 1 : OPEN_COST + step.dependencies.length
    }
    this.#backlogDueMs = this.#context.eventTime.nowMs + SLICE_PAUSE_MS
  }

  /** Attaches the step to a new or existing job, if all its inputs are known. */
  open(step: Step): void {
    const { request } = step
    if (step.phase !== 'blocked' || request.state !== 'active') return
    if (lacksPieces(request) || waitsForDependency(step)) return
    const resolved = resolveAsSubmitted(step)
    const replaced = resolved && this.#deps.pathQuestions.takeInputs(step, resolved)
    if (resolved === undefined || replaced === undefined) return
    const key = jobKey(withReplacedInputs(resolved, replaced))
    const existing = this.#jobFor(step, key)
    const runs = allJobsOfStep(step).length
    const id = existing?.id ?? (runs === 0 ? step.id : derivedId('j', `${step.id}/${runs}`))
    this.#context.fact({
      type: missingInputsOf(step).length > 0 ? 'joined-incomplete' : 'joined',
      request: request.wire.id,
      derivation: step.derivation.name,
      job: id,
      key,
      ...(replaced.length > 0 && { replaced }),
    })
    const job = this.#context.state.jobs.get(id)
    if (job === undefined) return
    step.joinedMs = this.#context.eventTime.nowMs
    if (existing === undefined) {
      job.waitingSinceMs = step.joinedMs
      if (isOutdatedNixBuild(job.resolved) && !request.notices.includes(OUTDATED_NOTICE))
        this.#context.notice(request, OUTDATED_NOTICE)
      if (!acceptsCachedResult(job)) this.#context.enqueue(job)
      else {
        this.#deps.lookups.begun(job)
        this.#context.ask({ type: 'lookup', job: id, key })
      }
      return
    }
    const demands = this.#demands.get(job) ?? new Map<string, Step>()
    this.#demands.set(job, demands.set(demandOf(step), step))
    const [vote] = job.votes
    if (vote !== undefined) bindUserland(this.#context, [step], vote.system, vote.userland)
    const live = job.attempts.find(isAttemptLive)
    if (live !== undefined) {
      bindUserland(this.#context, [step], live.system, live.userland)
      this.#context.tell(live.node)
    }
  }

  /** Returns an open job with this key that the step can share, preferring a running one. */
  #jobFor(step: Step, key: Digest): Job | undefined {
    const running = this.runningJobFor(step, key)
    if (running !== undefined) return running
    for (const job of this.#context.state.openJobs.get(key) ?? [])
      if (this.#canJoin(step, job)) return job
    return undefined
  }

  runningJobFor(step: Step, key: Digest): Job | undefined {
    for (const job of this.#context.state.openJobs.get(key) ?? [])
      if (job.phase === 'leased' && this.#canJoin(step, job)) return job
    return undefined
  }

  /** Whether the step can share the job: secrets, cache use, userlands and requirements must be compatible. */
  #canJoin(step: Step, job: Job): boolean {
    if (job.phase === 'closed' || !secretsAllowSharing(step, job)) return false
    // The job may already be running in a slot, so the step must need the same kind of slot.
    if (job.shape !== undefined && job.shape !== slotKindOfStep(step)) return false
    // A rebuild must not join a job that may use a cached result or an earlier vote: they may refer to the lost outputs.
    const isOld = job.phase === 'lookup' || job.votes.length > 0
    if (step.rebuild && !job.rebuild && isOld) return false
    // Skip the checks if an equivalent step already waits, which avoids O(n²) for n equal steps.
    const equal = this.#demands.get(job)?.get(demandOf(step))
    const addsNothing = equal !== undefined && job.waiters.has(equal)
    if (!addsNothing && ![...job.waiters].every((other) => canShareJob(step, other))) return false
    // With its own job, the step can use a cached result that this job's waiters could not.
    if (!step.rebuild && job.passedOver.some((result) => this.mayUse(step, result))) return false
    // Outputs of an audit are not used, and an audit ends as soon as a job needs its node.
    if (isAudit(step) || isAuditJob(job)) return false
    if (!job.votes.every(({ userland, system }) => userlandSuitsStep(userland, system, step)))
      return false
    if (job.phase !== 'leased')
      return (
        addsNothing ||
        ((this.isPossible([...job.waiters, step], job) || !this.isPossible([step])) &&
          this.shortOfPrograms([...job.waiters, step]).length === 0)
      )
    return job.attempts.filter(isAttemptLive).every((attempt) => {
      const { userland, system } = attempt
      if (userland === null) return addsNothing || this.#sandboxSuits(step, attempt)
      const isBound = requiredUserlandsOf(step).has(system)
      return isBound
        ? userlandSuitsStep(userland, system, step) && this.isServed(step, system, userland)
        : this.#suits(step, system, userland)
    })
  }

  /** Whether a worker with the features that the step needs would give it the same sandbox as the attempt has. */
  #sandboxSuits({ derivation }: Step, attempt: Attempt): boolean {
    const { features } = derivation.needs
    const { job, system, isolation } = attempt
    if (features.length === 0 || isolation !== 'image' || !dependsOnSandbox(derivation)) return true
    return this.#deps.freshness
      .sandboxesFor(job.resolved, features, system)
      .has(sandboxOfAttempt(attempt))
  }

  /** Whether the step can use the cached result without making the rest of its request unbuildable. */
  mayUse(step: Step, { userland, builder: { system } }: ActionResult): boolean {
    if (!userlandSuitsStep(userland, system, step)) return false
    // With no workers online, use any cached result; uncached steps must wait anyway.
    const hasWorkers = this.#context.nodes
      .values()
      .some((node) => node.connected && node.environments.length > 0)
    return !hasWorkers || this.isServed(step, system, userland)
  }

  /** Whether an available node can build the rest of the step's request once it is bound to `userland`. */
  isServed(step: Step, system: string, userland: Userland | null): boolean {
    if (userland === null) return true
    const bound = requiredUserlandsOf(step).get(system)
    const merged = mergeUserlands(bound, userland)
    // The request already depends on exactly this userland, so using it adds no restriction.
    if (bound !== undefined && countOf(merged) === countOf(bound)) return true
    const { nodes, isRecovering } = this.#context
    return (
      // After a restart, the node that built the result may be about to reconnect.
      (isRecovering ||
        nodes
          .values()
          .some((node) => this.#context.isHere(node) && mayHaveUserland(node, system, merged))) &&
      this.#suits(step, system, merged)
    )
  }

  /** Returns the waiters whose requests need programs or a userland that the shared job's node may lack. */
  shortOfPrograms(waiters: readonly Step[]): Step[] {
    if (waiters.length <= 1) return []
    const { queues, userlands } = this.#deps
    const { programs, bindings } = queues.wishesOf(waiters)
    const together = new Set(programs)
    return waiters.filter(
      (step) =>
        queues.wishesOf([step]).programs.some((program) => !together.has(program)) ||
        [...bindings].some(
          ([system, one]) =>
            // A job of its own would not help a step whose request is already tied to a userland.
            !step.isIndependent &&
            !requiredUserlandsOf(step).has(system) &&
            !userlands.suits(step.request, system, one),
        ),
    )
  }

  /**
   * Whether some node with the userland can build the rest of the step's request, including its declared programs. Also
   * true if no other userland would do better.
   */
  #suits(step: Step, system: string, userland: Userland): boolean {
    const { queues, userlands } = this.#deps
    if (step.isIndependent) return true
    if (!userlands.suits(step.request, system, userland)) return false
    const declared = declaredHostProgramsOf(step.request, system)
    if (declared.length === 0) return true
    // Ignore programs that no suitable node has: giving the step its own job would not provide them either.
    const wished = new Set(queues.wishesOf([step]).programs)
    const programs = declared.filter((program) => wished.has(program))
    const { nodes, isRecovering } = this.#context
    return (
      // After a restart, a node with the programs may be about to reconnect.
      isRecovering ||
      nodes.values().some((node) => mayHaveUserland(node, system, userland, programs)) ||
      !nodes.values().some((node) => mayHavePrograms(node, system, programs))
    )
  }

  /** Whether enough known nodes could run a job shared by these waiters. `job` is their current job, if any. */
  isPossible(waiters: readonly Step[], job?: Job): boolean {
    return this.#deps.builders.areEnough(waiters, job)
  }

  /** Makes the step wait for its inputs again. Its job is abandoned if no other step needs it. */
  reopen(step: Step): void {
    this.#context.fact({
      type: 'reopened',
      request: step.request.wire.id,
      derivation: step.derivation.name,
    })
  }

  /** Reruns the producer of a lost output. Returns false if it has reached REWINDS_MAX. */
  rewind(producer: Step, what: string): boolean {
    const { request, hasGivenWay: isFree = false } = producer
    if (!isFree && producer.rewinds >= REWINDS_MAX) return false
    this.#context.fact({
      type: 'rewound',
      request: request.wire.id,
      derivation: producer.derivation.name,
      ...(isFree && { isFree }),
    })
    this.#context.notice(
      request,
      isFree
        ? `an output of ${producer.derivation.name} was evicted while the request could not go on; it is built again`
        : `an output of ${producer.derivation.name} was lost (${what}); it is built again, ${producer.rewinds} of ${REWINDS_MAX}`,
    )
    this.open(producer)
    return true
  }

  lost(requestId: string, derivation: string): void {
    const step = this.#context.state.requests.get(requestId)?.steps.get(derivation)
    if (step === undefined || step.phase !== 'done' || step.request.state === 'cancelled') return
    this.replace(step, 'asked for after the request was done')
  }

  /** Rebuilds a requested step's lost output, or adds a notice that the rewind limit was reached. */
  replace(step: Step, what: string): void {
    if (this.rewind(step, what)) return
    const notice = `an output of ${step.derivation.name} was lost again and is not built more than ${REWINDS_MAX} times`
    if (!step.request.notices.includes(notice)) this.#context.notice(step.request, notice)
  }
}

const countOf = ({ tools }: Userland): number => Object.keys(tools).length
