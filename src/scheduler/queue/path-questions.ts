/**
 * The steps of Nix and Guix that wait until their closures are compared with the mesh's contents (ADR 20). A step asks
 * about its inputs before it gets a job, and about its outputs before anything uses them.
 *
 * Questions are not journaled: a restarted root asks again.
 */
import { sameLists } from '../../base/same-lists.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import {
  CHECKOUT_INPUT_NAME,
  isDownload,
  jobKey,
  NARINFO_INPUT_NAME,
  type ResolvedDerivation,
} from '../../wire/jobs/derivation.ts'
import { Deriver, standingOf } from '../../wire/jobs/path-decisions.ts'
import { isCurrentNixJob } from '../../wire/jobs/nix-revision.ts'
import { isStepUnfinished, type Job, type ReplacedInputs, type Step } from '../state/model.ts'
import type { PathQuestion } from '../state/events.ts'
import { resolveStep } from '../state/resolved.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import { isAudit } from '../state/verification-history.ts'

export type OpenQuestion =
  | { readonly kind: 'inputs'; readonly step: Step; readonly closures: readonly BlobRef[] }
  | {
      readonly kind: 'outputs'
      readonly step: Step
      readonly outputs: NonNullable<Step['outputs']>
    }

export class PathQuestions {
  readonly #context: SchedulerContext
  readonly #open = new Map<string, OpenQuestion>()
  /** The id of each step's latest question. */
  readonly #asked = new WeakMap<Step, string>()
  readonly #answers = new WeakMap<
    Step,
    { readonly digests: readonly Digest[]; readonly replaced: ReplacedInputs }
  >()
  #count = 0

  constructor(context: SchedulerContext) {
    this.#context = context
  }

  recover(): void {
    for (const request of this.#context.state.active)
      for (const step of request.steps.loaded())
        if (step.phase === 'done' && (step.isWanted || step.dependents.some(isStepUnfinished)))
          this.askAboutOutputs(step)
  }

  /**
   * Returns the answer about the step's inputs, which serves for one job. If there is none, it asks, and the answer
   * opens the step again.
   */
  takeInputs(step: Step, { inputs }: ResolvedDerivation): ReplacedInputs | undefined {
    // An audit must repeat its job as it was.
    if (!isCurrentNixJob(step.derivation) || isAudit(step)) return []
    if (step.dependencies.some((one) => step.request.unagreed.has(one))) return undefined
    const closures = closuresAmong(inputs)
    if (closures.length === 0) {
      step.hasPrivateInputs = false
      return []
    }
    const digests = digestsOf(closures)
    const answer = this.#answers.get(step)
    this.#answers.delete(step)
    if (answer !== undefined && sameLists(answer.digests, digests)) return answer.replaced
    const asked = this.#open.get(this.#asked.get(step) ?? '')
    if (asked?.kind === 'inputs' && sameLists(digestsOf(asked.closures), digests)) return undefined
    const id = this.#add({ kind: 'inputs', step, closures })
    this.#context.ask({ type: 'agree', question: { id, closures, ...askerOf(step) } })
    return undefined
  }

  /** Call when a step has got the result of `job`, which is unknown after a restart. Its dependents and its request wait for the answer. */
  askAboutOutputs(step: Step, job?: Pick<Job, 'resolved'>): void {
    const { derivation, outputs, builtBy, cached, isWanted, request } = step
    if (!isCurrentNixJob(derivation) || isAudit(step) || outputs === undefined) return
    const closures = Object.entries(outputs).flatMap(([name, entry]) =>
      entry.kind === 'dir'
        ? { digest: entry.digest, size: entry.size, output: derivation.env[name] }
        : [],
    )
    request.unagreed.add(step)
    const id = this.#add({ kind: 'outputs', step, outputs })
    const made = {
      job: this.#jobOf(step, job?.resolved ?? resolvedAsBuilt(step)),
      built: builtBy[0],
      isCached: cached || job === undefined,
      isWanted,
    }
    this.#context.ask({ type: 'agree', question: { id, closures, ...askerOf(step), ...made } })
  }

  #jobOf(step: Step, resolved: ResolvedDerivation | undefined): NonNullable<PathQuestion['job']> {
    const { id, derivation, builtBy } = step
    const { by = '' } = builtBy[0] ?? {}
    const narinfos = resolved?.inputs[NARINFO_INPUT_NAME]
    // A variant brings inputs of its own.
    const isKnown = resolved?.variants.length === 0
    return {
      id,
      worker: (this.#context.recordOf(by) ?? this.#context.nodes.get(by)?.record)?.name ?? by,
      kind: isDownload(derivation) ? 'download' : derivation.network ? 'fixed' : 'build',
      isProven: (standingOf(derivation) ?? 'private') !== 'private',
      deriver: Deriver.safeParse(derivation.where?.split('/').at(-1)).data,
      inputs: isKnown ? closuresAmong(resolved.inputs) : undefined,
      narinfos: narinfos?.kind === 'file' ? narinfos : undefined,
    }
  }

  #add(question: OpenQuestion): string {
    const { step } = question
    const id = `q-${(this.#count += 1)}`
    const earlier = this.#asked.get(step) ?? ''
    if (question.kind === 'inputs') step.request.unagreed.delete(step)
    this.#open.delete(earlier)
    this.#open.set(id, question)
    this.#asked.set(step, id)
    return id
  }

  /** Removes and returns the question, unless a later one about its step has replaced it. */
  close(id: string): OpenQuestion | undefined {
    const question = this.#open.get(id)
    this.#open.delete(id)
    question?.step.request.unagreed.delete(question.step)
    return question
  }

  /** Keeps the answer for `takeInputs`. `agreed` has a closure for each of `closures`. */
  setInputs(step: Step, closures: readonly BlobRef[], agreed: readonly BlobRef[]): void {
    const replaced = closures.flatMap(({ digest }, at): [Digest, BlobRef][] => {
      const other = agreed[at]
      return other === undefined || other.digest === digest ? [] : [[digest, other]]
    })
    this.#answers.set(step, { digests: digestsOf(closures), replaced })
  }
}

const digestsOf = (closures: readonly BlobRef[]): Digest[] => closures.map(({ digest }) => digest)

const closuresAmong = (inputs: ResolvedDerivation['inputs']): BlobRef[] =>
  Object.entries(inputs).flatMap(([name, entry]) =>
    entry.kind === 'dir' && name !== CHECKOUT_INPUT_NAME
      ? { digest: entry.digest, size: entry.size }
      : [],
  )

const askerOf = ({
  request: { wire },
  derivation,
}: Step): Pick<PathQuestion, 'by' | 'imports'> => ({
  by: {
    user: wire.user,
    holder: wire.holder,
    maySupply: (standingOf(derivation) ?? 'proven') === 'proven',
  },
  imports: isDownload(derivation) ? Object.values(derivation.env) : [],
})

/** Returns undefined if the step's inputs have changed since it got its outputs. */
function resolvedAsBuilt(step: Step): ResolvedDerivation | undefined {
  const resolved = resolveStep(step)
  return resolved && jobKey(resolved) === step.madeAs ? resolved : undefined
}

/** Whether the step's log and its failure are for its user alone. After a restart, only its standing is known. */
export function isPrivateStep({ derivation, hasPrivateInputs }: Step): boolean {
  const standing = standingOf(derivation)
  return standing === 'private' || (hasPrivateInputs ?? standing === 'restricted')
}
