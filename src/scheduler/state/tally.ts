/** Maintains the step counts of an open request, in O(1) per step change. */
import {
  isStepUnfinished,
  executingNodeOf,
  type StepOutcome,
  type OpenRequestState,
  type Step,
} from './model.ts'

export function makeOpenRequestState(): OpenRequestState {
  return {
    isOpen: true,
    partIds: [],
    report: undefined,
    unfinished: new Set(),
    failed: new Set(),
    sums: { built: 0, cached: 0, failed: 0, cancelled: 0, serialMs: 0, ranLocally: 0 },
  }
}

/** Updates the request's step counts. Call for a new step, and after each change of a step's phase. */
export function updateStepCounts(inParts: OpenRequestState, step: Step): void {
  const before = step.ending
  if (before !== undefined) {
    count(inParts, step, before, -1)
    step.ending = undefined
    inParts.failed.delete(step)
  }
  if (isStepUnfinished(step)) {
    inParts.unfinished.add(step)
    return
  }
  const ending = stepOutcomeOf(step)
  count(inParts, step, ending, 1)
  inParts.unfinished.delete(step)
  step.ending = ending
  if (ending.kind === 'failed') inParts.failed.add(step)
}

export function stepOutcomeOf({ phase, cached, job }: Step): StepOutcome {
  if (phase !== 'done')
    return { kind: phase === 'failed' ? 'failed' : 'cancelled', attempt: undefined }
  if (cached) return { kind: 'cached', attempt: undefined }
  return { kind: 'built', attempt: job?.attempts.findLast(({ state }) => state === 'done') }
}

function count(
  { sums }: OpenRequestState,
  step: Step,
  { kind, attempt }: StepOutcome,
  sign: 1 | -1,
): void {
  sums[kind] += sign
  if (attempt === undefined) return
  sums.serialMs += sign * (attempt.usage?.wallMs ?? 0)
  if (executingNodeOf(attempt).peerId === step.request.wire.entry.peerId) sums.ranLocally += sign
}
