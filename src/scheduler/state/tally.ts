/** Maintains the step counts of an open request, in O(1) per step change. */
import {
  isStepUnfinished,
  runnerOf,
  type StepEnding,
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
export function tally(inParts: OpenRequestState, step: Step): void {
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
  const ending = endingOf(step)
  count(inParts, step, ending, 1)
  inParts.unfinished.delete(step)
  step.ending = ending
  if (ending.kind === 'failed') inParts.failed.add(step)
}

export function endingOf({ phase, cached, job }: Step): StepEnding {
  if (phase !== 'done')
    return { kind: phase === 'failed' ? 'failed' : 'cancelled', attempt: undefined }
  if (cached) return { kind: 'cached', attempt: undefined }
  return { kind: 'built', attempt: job?.attempts.findLast(({ state }) => state === 'done') }
}

function count(
  { sums }: OpenRequestState,
  step: Step,
  { kind, attempt }: StepEnding,
  sign: 1 | -1,
): void {
  sums[kind] += sign
  if (attempt === undefined) return
  sums.serialMs += sign * (attempt.usage?.wallMs ?? 0)
  if (runnerOf(attempt).peerId === step.request.wire.entry.peerId) sums.ranLocally += sign
}
