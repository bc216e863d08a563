/** Asks the coordinator where Nix and Guix store objects are. */
import { ObjectLocations, type NixHashQuery } from '../../../wire/jobs/nix-object-messages.ts'
import { callRoute, type AskJson } from '../../../wire/routes/route-call.ts'

export function nixObjectLocator(ask: AskJson): (query: NixHashQuery) => Promise<ObjectLocations> {
  return (body) => callRoute(ask, 'POST /api/objects', ObjectLocations, { body })
}
