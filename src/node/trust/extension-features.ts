/** Makes sure that no job of a request runs without an extension that it requires. Pure. */
import { guardExtensions } from '../../wire/jobs/field-guards.ts'
import type { RequestWire } from '../../wire/work/journal-records.ts'

/** Adds the features of required extensions, which a client of the API may have left out. */
export function withExtensionFeatures(request: RequestWire): RequestWire {
  const { graph } = request
  if (graph.derivations.every(({ extensions }) => extensions === undefined)) return request
  return { ...request, graph: { ...graph, derivations: graph.derivations.map(guardExtensions) } }
}
