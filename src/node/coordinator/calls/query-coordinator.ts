/** Sends an API call to the coordinator on behalf of a user of this node. */
import { parseApiResponse } from '../../../wire/work/api-response.ts'
import type { Coordinator } from './coordinator.ts'
import type { Caller } from '../../trust/principals.ts'

/** Sends a GET, or a POST if there is a body, and returns the JSON response. Throws on an error response. */
export async function queryCoordinator(
  { coordinator, by }: { readonly coordinator: Coordinator; readonly by: Caller },
  path: string,
  body = '',
): Promise<unknown> {
  const verb = body === '' ? 'GET' : 'POST'
  return parseApiResponse(await coordinator.answer({ verb, path, body, by, hops: 0 }))
}
