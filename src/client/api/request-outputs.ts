/** Gets a request in order to download its outputs; fails if it has none or the user may not see them. */
import { MeshError } from '../../base/errors.ts'
import { RequestResults, RequestView } from '../../wire/api/api.ts'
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
  return request
}
