/**
 * Handles requests bound to a userland that no node offers any more. A request with no results from that userland is
 * simply unbound at the next sweep. One with results restarts with another userland, if no known node can continue it.
 */
import { BUILTIN_FETCH, hostSystemsOf } from '../../wire/jobs/derivation.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { NodePlacementIndex } from '../nodes/node-placement-index.ts'
import type { StepRestarter } from '../work/step-restarter.ts'
import type { StepJobLinker } from '../work/steps.ts'
import type { JobClassQueues } from '../queue/queue.ts'
import type { BuilderAvailability } from '../queue/builders.ts'
import type { Requirement } from '../state/requirement.ts'
import type { JobClass } from '../queue/classes.ts'
import {
  requiredUserlandsOf,
  isAttemptLive,
  type Job,
  type Request,
  type Step,
} from '../state/model.ts'
import { stepsToRetry } from '../state/steps-to-retry.ts'
import type { UserlandChoice } from '../queue/userland-choice.ts'
import { requirementOf, withoutBoundUserlands } from '../match/requirements.ts'
import { barredNodesOf } from '../state/verification-history.ts'
import { waitsForDependency } from '../state/dependencies.ts'

/** Maximum number of automatic restarts per request. The count resets when the coordinator restarts. */
const STARTS_OVER_MAX = 3

interface Deps {
  readonly placementIndex: NodePlacementIndex
  readonly restarter: StepRestarter
  readonly steps: StepJobLinker
  readonly queues: JobClassQueues
  readonly builders: BuilderAvailability
  readonly userlands: UserlandChoice
}

export class UserlandUnbinder {
  readonly #context: SchedulerContext
  readonly #deps: Deps
  readonly #startedOver = new WeakMap<Request, number>()
  /** Cache for `#looseOf`, valid until the next journal record. */
  readonly #loose = new Map<Request, readonly string[]>()
  #looseSeq = -1

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  /** Lets requests that need a userland that no node offers use another, restarting those that have results from it. */
  sweep(): void {
    const { queues } = this.#deps
    const changed = new Set<Request>()
    const stranded = new Set<Request>()
    for (const jobClass of queues.all) {
      if (jobClass.requirement.bindings.size === 0 || this.#isOffered(jobClass)) continue
      const isStranded = this.#isStranded(jobClass.requirement)
      for (const { job } of jobClass.all())
        for (const step of job.waiters)
          if (this.#isLoose(step)) changed.add(step.request)
          else if (isStranded && this.#mayStartOver(step.request)) stranded.add(step.request)
    }
    for (const request of changed) {
      for (const system of this.#looseOf(request))
        this.#context.fact({ type: 'unbound', request: request.wire.id, system })
      this.#leaveInputs(request)
    }
    for (const request of stranded) if (!changed.has(request)) this.#startOver(request)
  }

  #isOffered({
    requirement,
    cut,
    avoid,
  }: Pick<JobClass, 'requirement' | 'cut' | 'avoid'>): boolean {
    return this.#deps.placementIndex.isOffered({ requirement, excluded: [...cut, ...avoid] })
  }

  /** Whether only the bound userland prevents the job from matching any known node, online or not. */
  #isStranded(requirement: Requirement): boolean {
    const { isRecovering } = this.#context
    const { builders, placementIndex } = this.#deps
    return (
      !isRecovering &&
      !placementIndex.isLikely(requirement) &&
      !builders.isAwaited(requirement) &&
      placementIndex.isLikely(withoutBoundUserlands(requirement))
    )
  }

  /** Whether the request has restarts left, and for each of its systems some known userland can build all of it. */
  #mayStartOver(request: Request): boolean {
    const count = this.#startedOver.get(request) ?? 0
    if (count >= STARTS_OVER_MAX || request.wire.audits !== undefined) return false
    const systems = [...request.bindings.keys()]
    const { userlands } = this.#deps
    return systems.length > 0 && systems.every((system) => userlands.isAble(request, system))
  }

  #startOver(request: Request): void {
    this.#startedOver.set(request, (this.#startedOver.get(request) ?? 0) + 1)
    this.#context.notice(
      request,
      'no node has the userland that its first results were made with and all that the rest needs: all of it is built with another one',
    )
    const { wallMs } = this.#context.eventTime
    this.#deps.restarter.run({
      request,
      steps: stepsToRetry(request, undefined, true),
      fact: { type: 'retried', request: request.wire.id, rebind: true, by: 'mesh', atWall: wallMs },
      why: 'its request is built with another userland',
    })
  }

  /** Whether the next sweep frees all the job's waiters from their userland, so that nodes with another can run it. */
  isEnding(job: Job, waiters: Iterable<Step> = job.waiters): boolean {
    const { queues, builders } = this.#deps
    const steps = [...waiters].filter((step) => requiredUserlandsOf(step).size > 0)
    if (steps.length === 0 || !steps.every((step) => this.#isLoose(step))) return false
    const home = queues.of(job) ?? {
      requirement: queues.requirementOf(job),
      avoid: builders.avoidedBy(job),
      cut: barredNodesOf(job),
    }
    // A fetch depends on no userland, so letting its request switch userlands would not help it.
    return home.requirement.bindings.size > 0 && !this.#isOffered(home)
  }

  /** Whether only its userland binding blocks the step, so its request will restart once a suitable node is online. */
  isStartingOver(step: Step): boolean {
    const { builders } = this.#deps
    const requirement = requirementOf([step])
    return (
      requirement.bindings.size > 0 &&
      // If some node matches, the userland is not the obstacle: the job may be waiting for a second node to verify it.
      !builders.mayEverRun(requirement) &&
      builders.mayEverRun(withoutBoundUserlands(requirement)) &&
      this.#mayStartOver(step.request)
    )
  }

  /** Whether the request may switch userlands for one of the step's systems, since no step uses the current one. */
  #isLoose({ request, derivation }: Step): boolean {
    const systems = this.#looseOf(request)
    return (
      systems.length > 0 && hostSystemsOf(derivation).some((system) => systems.includes(system))
    )
  }

  /** Returns the systems for which the request may switch userlands, as no step uses the current one. None for audits. */
  #looseOf(request: Request): readonly string[] {
    const { factSeq } = this.#context.state
    if (this.#looseSeq !== factSeq) this.#loose.clear()
    this.#looseSeq = factSeq
    const known = this.#loose.get(request)
    if (known !== undefined) return known
    const { wire, bindings, steps } = request
    const isHeld = (system: string): boolean =>
      wire.audits !== undefined || steps.values().some((step) => holdsUserland(step, system))
    const loose = [...bindings.keys()].filter((system) => !isHeld(system))
    this.#loose.set(request, loose)
    return loose
  }

  /** Makes steps wait again for a dependency that is being rebuilt, since its remaining outputs are from the old userland. */
  #leaveInputs({ steps }: Request): void {
    for (const step of steps.values())
      if (step.phase === 'open' && step.job?.phase !== 'leased' && waitsForDependency(step))
        this.#deps.steps.reopen(step)
  }
}

/** Whether the step has outputs that were made with a userland of the system, or is being built with one. Lost outputs do not count. */
function holdsUserland(
  { derivation, outputs, rebuild, phase, job, isIndependent }: Step,
  system: string,
): boolean {
  if (isIndependent) return false
  const isGetting =
    phase === 'open' &&
    job !== undefined &&
    (job.votes.length > 0 || job.attempts.some(isAttemptLive))
  const hasSome = isGetting || (outputs !== undefined && !rebuild)
  if (!hasSome || derivation.builder === BUILTIN_FETCH) return false
  const systems = hostSystemsOf(derivation)
  // A job for any system binds the request to that of its worker.
  return (
    systems.includes(system) || (systems.includes('any') && (derivation.image ?? []).length === 0)
  )
}
