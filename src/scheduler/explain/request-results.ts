/** Lists the outputs and failures of a request, in pages that fit into one response. */
import { formatTruncatedList } from '../../base/units.ts'
import type { Failure, RequestResults } from '../../wire/api/api.ts'
import { missingInputNote } from '../../wire/jobs/derivation.ts'
import { readSteps } from '../state/archive.ts'
import { missingInputsOf } from '../state/dependencies.ts'
import { isSupportingDownload, type Request, type Step } from '../state/model.ts'
import { blockedCountsOf } from './blocking.ts'

const PAGE_BYTES_MAX = 6 * 1024 * 1024
/** Approximate sizes in JSON, without the texts. */
const OUTPUT_BYTES = 200
const FAILURE_BYTES = 300

/** Whether the step is one that `--keep-going` could not build. Without it, a failure cancels all others. */
const isListedAsCancelled = ({ phase, request }: Step): boolean =>
  (phase === 'skipped' || phase === 'cancelled') &&
  request.wire.keepGoing &&
  request.state !== 'cancelled'

/** Returns a step's notes about the inputs that it lacked, each with the steps that were built from its outputs. */
function notesOf(step: Step): string[] {
  if (!step.isIncomplete || step.phase !== 'done') return []
  const texts = missingInputsOf(step).flatMap(
    (input) => missingInputNote(step.derivation, input) ?? [],
  )
  if (texts.length === 0) return []
  const names = [...(step.isWanted ? [step] : []), ...step.dependents]
    .filter(({ phase }) => phase === 'done')
    .map(({ derivation }) => derivation.name)
  return names.length === 0 ? [] : texts.map((text) => `${text}: ${formatTruncatedList(names)}`)
}

/** Returns the failures of these steps, of which those come first that block the most. Failed downloads come last. */
export function rankedFailures(request: Request, failed: readonly Step[]): Failure[] {
  const blocksOf = blockedCountsOf(request, failed)
  return failed
    .toSorted(
      (a, b) =>
        Number(isSupportingDownload(a)) - Number(isSupportingDownload(b)) ||
        blocksOf(b) - blocksOf(a),
    )
    .flatMap((step) =>
      step.failure === undefined
        ? []
        : { ...step.failure, ...(blocksOf(step) > 0 && { blocks: blocksOf(step) }) },
    )
}

/** Returns the results of the steps from the index `from` on. */
export function resultsOf(request: Request, from = 0): RequestResults {
  const outputs: RequestResults['outputs'] = {}
  const failed: Step[] = []
  const cancelled: string[] = []
  const incomplete: string[] = []
  const unbuilt: Record<string, string[]> = {}
  const notes: string[] = []
  let sizeBytes = 0
  let next: number | undefined
  for (const step of readSteps(request, (_name, index) => index >= from)) {
    if (sizeBytes > PAGE_BYTES_MAX) {
      next = step.index
      break
    }
    const { derivation, failure } = step
    const { name } = derivation
    if (step.isWanted && step.phase !== 'done') {
      unbuilt[name] = derivation.outputs
      sizeBytes += JSON.stringify([name, derivation.outputs]).length
    }
    for (const note of notesOf(step)) {
      notes.push(note)
      sizeBytes += Buffer.byteLength(JSON.stringify(note))
    }
    if (step.isWanted && step.phase === 'done' && step.outputs !== undefined) {
      outputs[name] = step.outputs
      if (step.isIncomplete) incomplete.push(name)
      sizeBytes += name.length + OUTPUT_BYTES * derivation.outputs.length
    } else if (failure !== undefined) {
      failed.push(step)
      sizeBytes += FAILURE_BYTES + JSON.stringify([failure.message, failure.logTail]).length
    } else if (isListedAsCancelled(step)) {
      cancelled.push(name)
      sizeBytes += name.length
    }
  }
  return {
    outputs,
    failures: rankedFailures(request, failed),
    ...(cancelled.length > 0 && { cancelled }),
    ...(incomplete.length > 0 && { incomplete }),
    unbuilt,
    ...(notes.length > 0 && { notes }),
    ...(next !== undefined && { next }),
  }
}
