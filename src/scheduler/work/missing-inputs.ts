/**
 * Handles attempts that could not fetch their inputs. Queries the expected holders, then rebuilds inputs that are lost
 * and waits for those that are only unreachable.
 */
import { inputEntriesOf } from '../../wire/jobs/derivation.ts'
import { inputsOf } from '../../wire/jobs/derivation-inputs.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { Entry } from '../../wire/core/tree.ts'
import type { FinishedAttempt } from '../../wire/work/work-messages.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { InputReachability } from '../queue/input-reachability.ts'
import type { AttemptFinisher } from './attempts.ts'
import type { StepJobLinker } from './steps.ts'
import type { RequestFinisher } from './requests.ts'
import type { Quarantine } from '../nodes/quarantine.ts'
import type { BlobCheckResponses } from '../state/events.ts'
import {
  failureOf,
  isAttemptLive,
  REWINDS_MAX,
  executingNodeOf,
  type Attempt,
  type Job,
  type Step,
} from '../state/model.ts'
import { resolvesToJobKey } from '../state/resolved.ts'

/** Maximum number of missing inputs queried per attempt; the next attempt finds the rest. */
const ASKS_MAX = 64
const NOBODY_ASKED: BlobCheckResponses = { held: new Map(), answered: new Set() }

type Missing = Extract<FinishedAttempt['outcome'], { kind: 'missing' }>

interface Deps {
  readonly reach: InputReachability
  readonly attempts: AttemptFinisher
  readonly steps: StepJobLinker
  readonly requests: RequestFinisher
  readonly quarantine: Quarantine
}

export class MissingInputHandler {
  readonly #context: SchedulerContext
  readonly #deps: Deps

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  /** Queries the inputs' connected holders, to distinguish lost inputs from unreachable ones. */
  ask(attempt: Attempt, finished: FinishedAttempt, outcome: Missing): void {
    if (attempt.missing !== undefined) return
    const asks = outcome.inputs.slice(0, ASKS_MAX).flatMap((digest) => {
      const peers = this.#deps.reach.presentHolders(
        attempt.job,
        digest,
        executingNodeOf(attempt).peerId,
      )
      const entry = entryOf(attempt.job, digest)
      return peers.length === 0 || entry === undefined ? [] : [{ entry, peers }]
    })
    if (asks.length === 0) {
      this.#missing(attempt, finished, outcome, NOBODY_ASKED)
      return
    }
    // Defer the outcome until the peers respond. Meanwhile the node keeps the lease and repeats its report.
    attempt.missing = finished
    this.#context.ask({ type: 'check', attempt: attempt.id, asks })
  }

  checked(id: string, answers: BlobCheckResponses): void {
    const attempt = this.#context.state.attempts.get(id)
    const finished = attempt?.missing
    if (attempt === undefined || finished?.outcome.kind !== 'missing') return
    attempt.missing = undefined
    if (!isAttemptLive(attempt)) return
    if (attempt.job.waiters.size === 0)
      this.#deps.attempts.end(attempt, 'cancelled', 'nobody needs it any more', finished)
    else this.#missing(attempt, finished, finished.outcome, answers)
  }

  /** Ends the attempt and rebuilds lost inputs. `held` lists inputs that exist but that it could not fetch. */
  #missing(
    attempt: Attempt,
    finished: FinishedAttempt,
    outcome: Missing,
    { held, answered }: BlobCheckResponses,
  ): void {
    const { job } = attempt
    for (const holders of held.values())
      for (const holder of holders)
        this.#deps.reach.addNoWay(holder, executingNodeOf(attempt).peerId)
    const asked = new Set([...answered, executingNodeOf(attempt).peerId])
    const lost = new Set<Digest>()
    /** The lost inputs that their builders should have provided. */
    const owed = new Set<Digest>()
    for (const digest of outcome.inputs.slice(0, ASKS_MAX)) {
      if (!held.has(digest)) {
        if (this.#deps.reach.addAbsent(job, digest, asked)) continue
        lost.add(digest)
        owed.add(digest)
        continue
      }
      // The input was not evicted, so its rebuilds must stay limited.
      for (const step of job.waiters)
        for (const producer of producersOf(step, new Set([digest])) ?? [])
          producer.hasGivenWay = false
      if (!mayRemake(job, digest)) continue
      const tried = this.#deps.reach.addWithheld(digest, executingNodeOf(attempt).peerId)
      if (tried === undefined) continue
      lost.add(digest)
      // Blame the builder only if several nodes failed; a single failure may be the fetching node's fault.
      if (tried.size > 1) owed.add(digest)
    }
    // No input is lost, only unreachable or on an offline node, so the job waits.
    if (lost.size === 0) {
      this.#deps.attempts.end(attempt, 'failed', `MESH0501: ${outcome.message}`, finished)
      return
    }
    const rewinds: { readonly step: Step; readonly producers: readonly Step[] }[] = []
    let isSource = false
    for (const step of job.waiters) {
      // If a dependency was already rebuilt with different outputs, the step only needs to be resolved again.
      const producers = resolvesToJobKey(step, job.key) ? producersOf(step, lost) : []
      if (producers === undefined) isSource = true
      else rewinds.push({ step, producers })
    }
    if (!isSource)
      this.#deps.attempts.end(attempt, 'failed', `MESH0501: ${outcome.message}`, finished)
    this.#blame(job, { owed, answered }, outcome.message)
    for (const { step, producers } of rewinds) {
      this.#deps.steps.reopen(step)
      if (step.phase !== 'blocked') continue
      const hopeless = producers.find(
        (producer) =>
          producer.phase === 'done' && !this.#deps.steps.rewind(producer, outcome.message),
      )
      if (hopeless === undefined) this.#deps.steps.open(step)
      else
        this.#deps.requests.fail(
          step,
          failureOf(
            step,
            'MESH0506',
            `${outcome.message}; ${hopeless.derivation.name} was built again ${hopeless.rewinds} times`,
          ),
        )
    }
    if (isSource)
      this.#deps.attempts.end(attempt, 'lost', `MESH0501: ${outcome.message}`, finished, 'inputs')
  }

  /** Counts lost inputs towards their builders' quarantine. A builder that did not respond may be busy and is exempt. */
  #blame(
    job: Job,
    {
      owed,
      answered,
    }: { readonly owed: ReadonlySet<Digest> } & Pick<BlobCheckResponses, 'answered'>,
    message: string,
  ): void {
    const producers = new Set([...job.waiters].flatMap((step) => producersOf(step, owed) ?? []))
    for (const producer of producers) {
      if (producer.hasGivenWay === true) continue
      const made = producer.job?.attempts.findLast(({ state }) => state === 'done')
      if (made !== undefined && answered.has(executingNodeOf(made).peerId))
        this.#deps.quarantine.gaveNothing(executingNodeOf(made), made.job.key, message)
    }
  }
}

function entryOf({ resolved }: Job, digest: Digest): Entry | undefined {
  return inputEntriesOf(resolved).find(
    (entry) => entry.kind !== 'symlink' && entry.digest === digest,
  )
}

/** Returns the steps that produced the lost inputs of `step`; undefined if a lost input is a source. */
function producersOf(step: Step, lost: ReadonlySet<Digest>): Step[] | undefined {
  const producers = new Set<Step>()
  for (const input of inputsOf(step.derivation)) {
    if (input.kind === 'entry') {
      if (input.entry.kind !== 'symlink' && lost.has(input.entry.digest)) return undefined
      continue
    }
    const producer = step.request.steps.get(input.derivation)
    const output = producer?.outputs?.[input.output]
    if (
      producer !== undefined &&
      output !== undefined &&
      output.kind !== 'symlink' &&
      lost.has(output.digest)
    )
      producers.add(producer)
  }
  return producers.size === 0 ? undefined : [...producers]
}

/** Whether the input can be rebuilt for all of the job's waiters, instead of waiting for it to become reachable. */
function mayRemake({ waiters }: Job, digest: Digest): boolean {
  const lost = new Set([digest])
  return [...waiters].every((step) =>
    producersOf(step, lost)?.every(({ rewinds }) => rewinds < REWINDS_MAX),
  )
}
