/** Sends API calls to the coordinator on behalf of a user of this node. */
import type { AskJson } from '../../../wire/routes/route-call.ts'
import { parseApiResponse } from '../../../wire/work/api-response.ts'
import type { Coordinator } from './coordinator.ts'
import type { Caller } from '../../trust/caller-authenticator.ts'

export const queryCoordinator =
  (coordinator: Coordinator, by: Caller): AskJson =>
  async (path, body) => {
    const verb = body === '' ? 'GET' : 'POST'
    return parseApiResponse(await coordinator.answer({ verb, path, body, by, hops: 0 }))
  }
