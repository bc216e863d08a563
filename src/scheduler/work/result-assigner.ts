/** Assigns a job's result to the steps that wait for it, and unblocks their dependents. The journal calls this `pinned`. */
import type { ActionResult } from '../../wire/jobs/result.ts'
import { buildersWithTimes } from '../state/built-by.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { PathQuestions } from '../queue/path-questions.ts'
import type { StoreNodes } from '../nodes/stores.ts'
import type { DivergenceRecorder } from './divergences.ts'
import type { StepJobLinker } from './steps.ts'
import { sameOutputs, type Job, type Step } from '../state/model.ts'
import { voteOfAttempt } from '../state/verification-history.ts'
import { bindUserland } from './bind.ts'

/** The fields of a result that are kept with a step. */
export type AssignableResult = Pick<
  ActionResult,
  'action' | 'outputs' | 'exitCode' | 'userland' | 'extensions'
> & {
  readonly log: ActionResult['log'] | null
  readonly builder: Pick<ActionResult['builder'], 'peerId' | 'system'>
  readonly endedAtWallMs?: number
  readonly usage?: ActionResult['usage']
}

interface Deps {
  readonly stores: StoreNodes
  readonly pathQuestions: PathQuestions
  readonly divergences: DivergenceRecorder
  readonly steps: StepJobLinker
}

export class StepResultAssigner {
  readonly #context: SchedulerContext
  readonly #deps: Deps

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  /** Assigns the result to those `takers` that still wait for the job. `agreed` is how many nodes produced it. */
  assignAll(
    job: Job,
    takers: readonly Step[],
    result: AssignableResult,
    cached: boolean,
    agreed: number = 1,
  ): void {
    if (takers.length === 0) return
    const { peerId, system } = result.builder
    bindUserland(this.#context, takers, system, result.userland)
    const storeName = this.#deps.stores.nameOf(peerId)
    const { wallMs } = this.#context.eventTime
    const { usage } = result
    for (const step of takers) {
      if (!job.waiters.has(step)) continue
      const before = step.outputs
      step.cachedMs = cached && usage ? Math.min(usage.wallMs, usage.cpuMs || Infinity) : undefined
      step.cachedAtWall = cached ? result.endedAtWallMs : undefined
      this.#context.fact({
        type: 'pinned',
        request: step.request.wire.id,
        derivation: step.derivation.name,
        action: result.action,
        outputs: result.outputs,
        cached,
        log: result.log,
        exitCode: result.exitCode,
        ...(agreed > 1 ? { agreed } : {}),
        ...buildersWithTimes(job, result, { agreed, cached, wallMs }),
        ...(storeName === undefined ? {} : { store: { peerId, name: storeName } }),
      })
      if (before !== undefined && !sameOutputs(before, result.outputs)) {
        this.#context.notice(
          step.request,
          `${step.derivation.name} gave other outputs when it was built again: it is not reproducible; what was built from the first ones keeps them`,
        )
        const earlier = step.earlier.flatMap(({ attempts }) => attempts)
        this.#deps.divergences.differ(
          'rebuilt',
          step,
          voteOfAttempt(earlier.findLast(isDone), before),
          voteOfAttempt(job.attempts.findLast(isDone), result.outputs),
        )
        // Dependents that have not started use the new outputs.
        for (const dependent of step.dependents)
          if (dependent.phase === 'open' && dependent.job?.phase !== 'leased')
            this.#deps.steps.reopen(dependent)
      }
      this.#deps.pathQuestions.askAboutOutputs(step, job)
      this.#deps.steps.openAll(step.dependents)
      this.#context.marks.progress(step)
    }
  }
}

const isDone = ({ state }: { readonly state: string }): boolean => state === 'done'
