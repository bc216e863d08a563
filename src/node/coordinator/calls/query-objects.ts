/** Asks the coordinator where Nix and Guix store objects are. */
import { MeshError } from '../../../base/errors.ts'
import { parseWith } from '../../../wire/codec/cbor.ts'
import { ObjectLocations, type NixHashQuery } from '../../../wire/jobs/store-objects.ts'

export function storeObjectLocator(
  ask: (path: string, body: string) => Promise<unknown>,
): (hashes: readonly string[]) => Promise<ObjectLocations['objects']> {
  return async (hashes) => {
    const query: NixHashQuery = { hashes: [...hashes] }
    try {
      const answer = await ask('/api/objects', JSON.stringify(query))
      return parseWith(ObjectLocations, answer, 'places of store objects').objects
    } catch (error) {
      // An older coordinator lacks this route, and builds no store objects.
      if (error instanceof MeshError && error.code === 'MESH0601') return []
      throw error
    }
  }
}
