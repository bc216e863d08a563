/** Asks the coordinator where Nix and Guix store objects are. */
import { MeshError } from '../../../base/errors.ts'
import { ObjectLocations, type NixHashQuery } from '../../../wire/jobs/nix-object-messages.ts'
import { callRoute, type AskJson } from '../../../wire/routes/route-call.ts'

export function nixObjectLocator(ask: AskJson): (query: NixHashQuery) => Promise<ObjectLocations> {
  return async (body) => {
    try {
      return await callRoute(ask, 'POST /api/objects', ObjectLocations, { body })
    } catch (error) {
      // An older coordinator lacks this route, and builds no Nix objects.
      if (error instanceof MeshError && error.code === 'MESH0601') return { objects: [] }
      throw error
    }
  }
}
