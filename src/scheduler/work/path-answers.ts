/** Gives the steps of Nix and Guix the mesh's content of each store path, once the driver has compared their closures. */
import type { Entry } from '../../wire/core/tree.ts'
import type { PathQuestions } from '../queue/path-questions.ts'
import type { PathAnswer } from '../state/events.ts'
import { sameOutputs, type Step } from '../state/model.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { StepJobLinker } from './steps.ts'

interface Parts {
  readonly pathQuestions: PathQuestions
  readonly steps: StepJobLinker
}

export class PathAnswers {
  readonly #context: SchedulerContext
  readonly #parts: Parts

  constructor(context: SchedulerContext, parts: Parts) {
    this.#context = context
    this.#parts = parts
  }

  take(answer: PathAnswer): void {
    const { pathQuestions, steps } = this.#parts
    const question = pathQuestions.close(answer.id)
    if (question === undefined) return
    const { step } = question
    const { request } = step
    if (this.#context.state.requests.get(request.wire.id) !== request) return
    this.#context.marks.requests.add(request)
    if (question.kind === 'inputs') {
      pathQuestions.setInputs(step, question.closures, answer.closures)
      steps.open(step)
      return
    }
    if (step.phase !== 'done' || step.outputs !== question.outputs || request.state !== 'active')
      return
    const { name } = step.derivation
    if (answer.dropped !== undefined) {
      this.#context.fact({ type: 'rewound', request: request.wire.id, derivation: name })
      this.#context.notice(request, `${answer.dropped} was dropped, so ${name} runs again`)
      steps.open(step)
      return
    }
    this.#replaceOutputs(step, question.outputs, answer)
    steps.openAll(step.dependents)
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
      ...{ request: request.wire.id, derivation: derivation.name },
      ...{ action, outputs, cached, log, exitCode },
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
