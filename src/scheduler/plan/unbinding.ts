/**
 * Requests whose userland no node offers any more. If no result was made with it, or none is left, any other userland
 * will do: the next sweep then unbinds the request. A request that has such results starts over with another userland
 * when no known node can continue with the first.
 */
import { BUILTIN_FETCH, hostsOf } from '../../wire/jobs/derivation.ts'
import type { Ledger } from '../state/ledger.ts'
import type { Profiles } from '../nodes/profiles.ts'
import type { StartOver } from '../work/start-over.ts'
import type { Steps } from '../work/steps.ts'
import type { Queues } from '../queue/queue.ts'
import type { Builders } from '../queue/builders.ts'
import type { Requirement } from '../state/requirement.ts'
import type { JobClass } from '../queue/classes.ts'
import { bindingsOfStep, isLive, type Job, type Request, type Step } from '../state/model.ts'
import { stepsToTryAgain } from '../state/try-again.ts'
import type { UserlandChoice } from '../queue/userland-choice.ts'
import { requirementOf, withoutBindings } from '../match/requirements.ts'
import { barredFrom } from '../state/votes.ts'

/** How often a request starts over without an order of a person, between two starts of its owner. */
const STARTS_OVER_MAX = 3

interface Parts {
  readonly profiles: Profiles
  readonly startOver: StartOver
  readonly steps: Steps
  readonly queues: Queues
  readonly builders: Builders
  readonly userlands: UserlandChoice
}

export class Unbinding {
  readonly #ledger: Ledger
  readonly #parts: Parts
  readonly #startedOver = new WeakMap<Request, number>()
  /** Results of `#looseOf` since the last fact. */
  readonly #loose = new Map<Request, readonly string[]>()
  #looseSeq = -1

  constructor(ledger: Ledger, parts: Parts) {
    this.#ledger = ledger
    this.#parts = parts
  }

  /** Unbinds the requests that wait for a userland which no node offers, and have nothing that is made with it. */
  sweep(): void {
    const { queues } = this.#parts
    const changed = new Set<Request>()
    const stranded = new Set<Request>()
    for (const home of queues.all) {
      if (home.requirement.bindings.size === 0 || this.#isOffered(home)) continue
      const isStranded = this.#isStranded(home.requirement)
      for (const { job } of home.all())
        for (const step of job.waiters)
          if (this.#isLoose(step)) changed.add(step.request)
          else if (isStranded && this.#mayStartOver(step.request)) stranded.add(step.request)
    }
    for (const request of changed) {
      for (const system of this.#looseOf(request))
        this.#ledger.fact({ type: 'unbound', request: request.wire.id, system })
      this.#leaveInputs(request)
    }
    for (const request of stranded) if (!changed.has(request)) this.#startOver(request)
  }

  #isOffered({
    requirement,
    cut,
    avoid,
  }: Pick<JobClass, 'requirement' | 'cut' | 'avoid'>): boolean {
    return this.#parts.profiles.isOffered({ requirement, excluded: [...cut, ...avoid] })
  }

  /** Whether the bound userland alone keeps the job from every known node, connected or away. */
  #isStranded(requirement: Requirement): boolean {
    const { isRecovering } = this.#ledger
    const { builders, profiles } = this.#parts
    return (
      !isRecovering &&
      !profiles.isLikely(requirement) &&
      !builders.isAwaited(requirement) &&
      profiles.isLikely(withoutBindings(requirement))
    )
  }

  /**
   * Whether known nodes can build all of the request with some userland for each system that it is bound for, and it has
   * not started over too often.
   */
  #mayStartOver(request: Request): boolean {
    const count = this.#startedOver.get(request) ?? 0
    if (count >= STARTS_OVER_MAX || request.wire.audits !== undefined) return false
    const systems = [...request.bindings.keys()]
    const { userlands } = this.#parts
    return systems.length > 0 && systems.every((system) => userlands.isAble(request, system))
  }

  #startOver(request: Request): void {
    this.#startedOver.set(request, (this.#startedOver.get(request) ?? 0) + 1)
    this.#ledger.notice(
      request,
      'no node has the userland that its first results were made with and all that the rest needs: all of it is built with another one',
    )
    const { wallMs } = this.#ledger.moment
    this.#parts.startOver.run({
      request,
      steps: stepsToTryAgain(request, undefined, true),
      fact: { type: 'retried', request: request.wire.id, rebind: true, by: 'mesh', atWall: wallMs },
      why: 'its request is built with another userland',
    })
  }

  /** Whether the next sweep unbinds all waiters of the job, so that nodes with another userland can run it. */
  isEnding(job: Job, waiters: Iterable<Step> = job.waiters): boolean {
    const { queues, builders } = this.#parts
    const steps = [...waiters].filter((step) => bindingsOfStep(step).size > 0)
    if (steps.length === 0 || !steps.every((step) => this.#isLoose(step))) return false
    const home = queues.of(job) ?? {
      requirement: queues.requirementOf(job),
      avoid: builders.avoidedBy(job),
      cut: barredFrom(job),
    }
    // The userland of its request does not matter to a fetch job: something else keeps that job from all nodes.
    return home.requirement.bindings.size > 0 && !this.#isOffered(home)
  }

  /**
   * Whether only the userland of its request keeps the step from every known machine, so that the request starts over as
   * soon as one of them is there.
   */
  isStartingOver(step: Step): boolean {
    const { builders } = this.#parts
    const requirement = requirementOf([step])
    return (
      requirement.bindings.size > 0 &&
      // A job may also wait for a second node to compare with.
      !builders.mayEverRun(requirement) &&
      builders.mayEverRun(withoutBindings(requirement)) &&
      this.#mayStartOver(step.request)
    )
  }

  /** Whether its request is bound to a userland that nothing is made with, where the step may be built. */
  #isLoose({ request, derivation }: Step): boolean {
    const systems = this.#looseOf(request)
    return systems.length > 0 && hostsOf(derivation).some((system) => systems.includes(system))
  }

  /** Systems for which the request is. What is audited is made with just the userland that it has. */
  #looseOf(request: Request): readonly string[] {
    const { factSeq } = this.#ledger.state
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

  /**
   * A step that lost one output may still have others, made with the old userland. Steps that wait for the new output
   * wait for all of them.
   */
  #leaveInputs({ steps }: Request): void {
    for (const step of steps.values())
      if (
        step.phase === 'open' &&
        step.job?.phase !== 'leased' &&
        step.dependencies.some(({ phase }) => phase !== 'done')
      )
        this.#parts.steps.reopen(step)
  }
}

/**
 * Whether the step has outputs that were made with a userland of the system, or is being built with one. Lost outputs
 * do not count.
 */
function holdsUserland(
  { derivation, outputs, rebuild, phase, job, isIndependent }: Step,
  system: string,
): boolean {
  if (isIndependent) return false
  const isGetting =
    phase === 'open' && job !== undefined && (job.votes.length > 0 || job.attempts.some(isLive))
  const hasSome = isGetting || (outputs !== undefined && !rebuild)
  return hasSome && derivation.builder !== BUILTIN_FETCH && hostsOf(derivation).includes(system)
}
