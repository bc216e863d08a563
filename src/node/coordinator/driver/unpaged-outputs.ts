/**
 * Chooses the `outputs` of a view for clients before 0.4, which ignore `isAbridged` and `incomplete`, and take `outputs`
 * for the whole result. They get all outputs, or a list that makes them fail. Their calls look like those of later
 * clients, which discard the `outputs` of an abridged view and read the route `results`.
 */
import { outputsOf } from '../../../scheduler/explain/request-view.ts'
import type { Request } from '../../../scheduler/state/model.ts'
import { FETCHED_ENTRIES_MAX, type RequestView } from '../../../wire/api/api.ts'

type Outputs = RequestView['outputs']

/** With a page of failures, the view still fits into one message. */
const OUTPUTS_BYTES_MAX = 4 * 1024 * 1024

/** Returns an output with an invalid name. A client quotes that name in its error before it writes anything. */
const refusal = (reason: string): Outputs => ({
  'upgrade-mesh': { [` ${reason}, which needs mesh 0.4`]: { kind: 'symlink', target: '.' } },
})

function outputsIfTheyFit(request: Request): Outputs | undefined {
  if (request.wire.graph.wanted.length > FETCHED_ENTRIES_MAX) return undefined
  const outputs = outputsOf(request)
  return Buffer.byteLength(JSON.stringify(outputs)) > OUTPUTS_BYTES_MAX ? undefined : outputs
}

/** Returns the view for the `end` event. Its `exit` already tells every client about failed jobs. */
export function viewForEndEvent(request: Request, view: RequestView): RequestView {
  if (request.inParts !== undefined) return { ...view, outputs: outputsOf(request) }
  if (view.isAbridged !== true) return view
  return { ...view, outputs: outputsIfTheyFit(request) ?? refusal('The outputs come in pages') }
}

/** Returns the view for `mesh get` and `mesh mirror export`, which fail if it has no outputs. */
export function viewForDownload(request: Request, view: RequestView): RequestView {
  const outputs = view.isAbridged === true ? outputsIfTheyFit(request) : outputsOf(request)
  if (outputs === undefined) return { ...view, outputs: {} }
  if (view.incomplete === undefined) return { ...view, outputs }
  return {
    ...view,
    isAbridged: true,
    outputs: { ...outputs, ...refusal('An output is incomplete') },
  }
}
