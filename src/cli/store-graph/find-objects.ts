/** Asks the daemon which objects the mesh or a binary cache has. */
import { MeshError } from '../../base/errors.ts'
import { parseNarInfo } from '../../nix/narinfo.ts'
import type { LocateStoreObjects, StoreObjectLocation } from '../../nix/object-plan.ts'
import {
  NixPathQueryResponse,
  OBJECTS_PER_QUERY_MAX,
  type NixPathQuery,
} from '../../wire/jobs/store-objects.ts'
import type { Client } from '../../client/api/client.ts'

export function createNixObjectFinder(client: Client): LocateStoreObjects {
  return async (paths) => {
    const found = new Map<string, StoreObjectLocation>()
    for (let at = 0; at < paths.length; at += OBJECTS_PER_QUERY_MAX) {
      const query: NixPathQuery = { paths: paths.slice(at, at + OBJECTS_PER_QUERY_MAX) }
      const { objects } = await ask(client, query)
      for (const object of objects) {
        const { path } = object
        if ('closure' in object) found.set(path, { kind: 'mesh', ...object })
        else {
          const info = parseNarInfo(object.info)
          if (info !== undefined) found.set(path, { kind: 'cache', path, info })
        }
      }
    }
    return found
  }
}

async function ask(client: Client, query: NixPathQuery): Promise<NixPathQueryResponse> {
  try {
    // The node downloads the objects of a private upstream before it answers.
    return await client.send(NixPathQueryResponse, 'POST', '/api/nix/objects', query, {
      isLong: true,
    })
  } catch (error) {
    // An older daemon lacks this endpoint, so everything is built.
    if (error instanceof MeshError && error.code === 'MESH0601') return { objects: [] }
    throw error
  }
}
