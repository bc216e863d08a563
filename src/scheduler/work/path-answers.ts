/** Gives the steps of Nix and Guix the mesh's content of each store path, once the driver has compared their closures. */
import type { Entry } from '../../wire/core/tree.ts'
import type { PathQuestions } from '../queue/path-questions.ts'
import type { PathAnswer } from '../state/events.ts'
import { failureOf, REWINDS_MAX, sameOutputs, type Request, type Step } from '../state/model.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { RequestFinisher } from './requests.ts'
import type { StepJobLinker } from './steps.ts'

interface Deps {
  readonly pathQuestions: PathQuestions
  readonly steps: StepJobLinker
  readonly requests: RequestFinisher
}

export class PathAnswers {
  readonly #context: SchedulerContext
  readonly #deps: Deps
  readonly #withPrivatePaths = new WeakSet<Request>()

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  take(answer: PathAnswer): void {
    const { pathQuestions, steps } = this.#deps
    const question = pathQuestions.close(answer.id)
    if (question === undefined) return
    const { step } = question
    const { request } = step
    if (this.#context.state.requests.get(request.wire.id) !== request) return
    this.#context.marks.requests.add(request)
    if (question.kind === 'inputs') {
      if (answer.refusal !== undefined) return this.#refuse(step, answer.refusal)
      if (answer.dropped !== undefined) return this.#replaceInput(step, answer.dropped)
      step.hasPrivateInputs = answer.unproven !== undefined
      pathQuestions.setInputs(step, question.closures, answer.closures)
      steps.open(step)
      return
    }
    if (step.phase !== 'done' || step.outputs !== question.outputs || request.state !== 'active')
      return
    if (answer.dropped !== undefined) return this.#runAgain(step, `${answer.dropped} was dropped`)
    if (answer.refusal !== undefined) {
      // A lost output, or an input that was dropped meanwhile, need not hinder the next run.
      if (answer.refusal.code === 'MESH0501' && step.rewinds < REWINDS_MAX)
        return this.#runAgain(step, answer.refusal.message)
      this.#context.fact({
        type: 'rewound',
        request: request.wire.id,
        derivation: step.derivation.name,
      })
      return this.#refuse(step, answer.refusal)
    }
    this.#replaceOutputs(step, question.outputs, answer)
    if (answer.unproven !== undefined) this.#reportPrivate(request, answer.unproven)
    steps.openAll(step.dependents)
    this.#context.marks.progress(step)
  }

  #reportPrivate(request: Request, path: string): void {
    if (this.#withPrivatePaths.has(request)) return
    this.#withPrivatePaths.add(request)
    this.#context.notice(
      request,
      `${path} has no proof, and ${request.wire.user} may not supply store paths; so that path and what is built from it stay private, and out of the binary cache. It keeps its first content until you run: mesh drop --private`,
    )
  }

  #refuse(step: Step, { code, message }: NonNullable<PathAnswer['refusal']>): void {
    if (step.phase === 'blocked' && step.request.state === 'active')
      this.#deps.requests.fail(step, failureOf(step, code, message))
  }

  #runAgain(step: Step, reason: string): void {
    const { request, derivation } = step
    this.#context.fact({ type: 'rewound', request: request.wire.id, derivation: derivation.name })
    this.#context.notice(request, `${reason}, so ${derivation.name} runs again`)
    this.#deps.steps.open(step)
  }

  /** Only a new plan can find another way to a path that no dependency of the step makes. */
  #replaceInput(step: Step, dropped: string): void {
    if (step.phase !== 'blocked' || step.request.state !== 'active') return
    const producer = step.dependencies.find(({ derivation }) =>
      Object.values(derivation.env).includes(dropped),
    )
    if (producer?.phase === 'done' && producer.rewinds < REWINDS_MAX)
      this.#runAgain(producer, `${dropped} was dropped`)
    else if (producer === undefined || producer.phase === 'done')
      this.#deps.requests.fail(
        step,
        failureOf(
          step,
          'MESH0501',
          `its input ${dropped} was dropped: submit the build again, or upload that path with nix copy`,
        ),
      )
  }

  #replaceOutputs(step: Step, before: Readonly<Record<string, Entry>>, answer: PathAnswer): void {
    const { request, derivation, action, cached, log = null, exitCode, agreed, builtBy } = step
    const closures = answer.closures.values()
    const outputs = Object.fromEntries(
      Object.entries(before).map(([name, entry]): [string, Entry] => [
        name,
        entry.kind === 'dir' ? { ...entry, ...closures.next().value } : entry,
      ]),
    )
    if (action === undefined || sameOutputs(before, outputs)) return
    const [built, ...builtToo] = builtBy
    this.#context.fact({
      type: 'pinned',
      request: request.wire.id,
      derivation: derivation.name,
      action,
      outputs,
      cached,
      log,
      exitCode,
      ...(agreed > 1 && { agreed }),
      ...(built && { built }),
      ...(builtToo.length > 0 && { builtToo }),
    })
    this.#context.notice(request, noticeOf(derivation.name, answer))
  }
}

function noticeOf(name: string, { refused = [], mixed = [] }: PathAnswer): string {
  if (refused.length === 0)
    return `${name} refers to a store path of which the mesh has other contents; it gets those`
  const kept = `the mesh keeps its own contents of ${refused.join(', ')}, which differ from those of ${name}`
  return mixed.length === 0
    ? kept
    : `${kept}; ${mixed.join(', ')} thus comes from another build. To build all outputs again: mesh drop ${refused.join(' ')}`
}
