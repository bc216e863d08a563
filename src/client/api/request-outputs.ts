/** Gets a request in order to download its outputs, and finds out which of them it lacks. */
import { MeshError } from '../../base/errors.ts'
import { formatTruncatedList } from '../../base/units.ts'
import { RequestResults, RequestView } from '../../wire/api/api.ts'
import { GraphJson } from '../../wire/jobs/derivation.ts'
import type { Client } from './client.ts'
import { withAllResults } from '../../jobs/large-graph.ts'

/** Fetches a request. Throws MESH0601 if it has no outputs, or MESH0603 if the user may not read them. */
export async function fetchRequestWithOutputs(client: Client, name: string): Promise<RequestView> {
  const view = await client.call('GET /api/requests/{id}', RequestView, {
    id: name,
    query: { outputs: '1' },
  })
  const request = await withAllResults(view, (path) => client.json(RequestResults, path))
  if (Object.keys(request.outputs).length === 0)
    throw new MeshError(
      'MESH0601',
      `the request ${request.id} has no outputs: its state is ${request.state}`,
    )
  return await withUnbuilt(client, request)
}

/** Fills in `unbuilt` from the graph. A large graph has it from its pages of results, and a build has none. */
export async function withUnbuilt(client: Client, request: RequestView): Promise<RequestView> {
  const { id, state, outputs, unbuilt, graphSize, isOpen } = request
  if (state === 'done' || (unbuilt ?? graphSize ?? isOpen) !== undefined) return request
  const graph = await client.call('GET /api/requests/{id}/graph', GraphJson, { id })
  const names = new Set(graph.wanted.filter((name) => !Object.hasOwn(outputs, name)))
  const derivations = graph.derivations.filter(({ name }) => names.has(name))
  return {
    ...request,
    unbuilt: Object.fromEntries(derivations.map((one) => [one.name, one.outputs])),
  }
}

/** Returns the lines that say why the outputs are not the whole result; none if they are. */
export function partialResultNotes({ id, state, unbuilt, incomplete = [] }: RequestView): string[] {
  const notes = incomplete.map((name) => `note: ${name} is incomplete: it lacks inputs that failed`)
  const names = Object.keys(unbuilt ?? {})
  if (names.length > 0)
    return [`note: ${id} is ${state}, and has not built ${formatTruncatedList(names)}`, ...notes]
  if (unbuilt === undefined && state !== 'done')
    return [`note: ${id} is ${state}, so outputs may be missing`, ...notes]
  return notes
}
