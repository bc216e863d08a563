/** Lists the outputs and failures of a request, in pages that fit into one response. */
import type { Failure, RequestResults } from '../../wire/api/api.ts'
import { readSteps } from '../state/archive.ts'
import { isSupportingDownload, type Request, type Step } from '../state/model.ts'

const PAGE_BYTES_MAX = 6 * 1024 * 1024
/** Approximate sizes in JSON, without the texts. */
const OUTPUT_BYTES = 200
const FAILURE_BYTES = 300

/** Whether the step is one that `--keep-going` could not build. Without it, a failure cancels all others. */
const isListedAsCancelled = ({ phase, request }: Step): boolean =>
  (phase === 'skipped' || phase === 'cancelled') &&
  request.wire.keepGoing &&
  request.state !== 'cancelled'

/** Returns the results of the steps from the index `from` on. Failed builds come before failed downloads. */
export function resultsOf(request: Request, from = 0): RequestResults {
  const outputs: RequestResults['outputs'] = {}
  const builds: Failure[] = []
  const downloads: Failure[] = []
  const cancelled: string[] = []
  const incomplete: string[] = []
  const unbuilt: Record<string, string[]> = {}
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
    if (step.isWanted && step.phase === 'done' && step.outputs !== undefined) {
      outputs[name] = step.outputs
      if (step.isIncomplete) incomplete.push(name)
      sizeBytes += name.length + OUTPUT_BYTES * derivation.outputs.length
    } else if (failure !== undefined) {
      ;(isSupportingDownload(step) ? downloads : builds).push(failure)
      sizeBytes += FAILURE_BYTES + JSON.stringify([failure.message, failure.logTail]).length
    } else if (isListedAsCancelled(step)) {
      cancelled.push(name)
      sizeBytes += name.length
    }
  }
  return {
    outputs,
    failures: [...builds, ...downloads],
    ...(cancelled.length > 0 && { cancelled }),
    ...(incomplete.length > 0 && { incomplete }),
    unbuilt,
    ...(next !== undefined && { next }),
  }
}
