/**
 * The store objects that one client of Nix or Guix has beside the mesh's: the outputs of its builds, and its user's private
 * paths (ADR 20). They stay out of all that the node's other clients see.
 */
import { BoundedMap } from '../../base/bounded-map.ts'
import { batched } from '../../io/async/batcher.ts'
import { hashPartOfPath } from '../../nix/encoding/store-path.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import { ObjectLocations, OBJECTS_PER_QUERY_MAX } from '../../wire/jobs/nix-object-messages.ts'
import { callRoute, type AskJson } from '../../wire/routes/route-call.ts'
import type { LocatedNixObject, ObjectsOfSession } from './nix-objects.ts'
import { byHashPart } from './object-index.ts'
import type { ServeDeps } from './session.ts'

const SESSION_OBJECTS_MAX = 50_000

interface Deps extends Pick<ServeDeps, 'rights'> {
  readonly ask: AskJson
  /** Called whenever the client is told that a private path is valid. */
  readonly onPrivate: (path: string) => void
}

export class SessionObjects implements ObjectsOfSession {
  readonly #deps: Deps
  readonly #known = new BoundedMap<string, LocatedNixObject>(SESSION_OBJECTS_MAX)
  readonly #ask = batched(OBJECTS_PER_QUERY_MAX, async (hashes: readonly string[]) => {
    const { objects } = await callRoute(this.#deps.ask, 'POST /api/objects', ObjectLocations, {
      body: { hashes: [...hashes], arePrivate: true },
    })
    const found = byHashPart(objects)
    return hashes.map((hash) => found.get(hash)?.closure)
  })

  constructor(deps: Deps) {
    this.#deps = deps
  }

  get(hash: string): LocatedNixObject | undefined {
    return this.#known.get(hash)
  }

  add(object: LocatedNixObject): LocatedNixObject {
    const own = { ...object, isOfSession: true }
    this.#known.setNewest(hashPartOfPath(object.path), own)
    return own
  }

  addPrivate(object: LocatedNixObject): LocatedNixObject {
    this.#deps.onPrivate(object.path)
    return this.add(object)
  }

  delete(hash: string): void {
    this.#known.delete(hash)
  }

  async closureOf(hash: string): Promise<BlobRef | undefined> {
    return (await this.#deps.rights()).maySupply ? undefined : this.#ask(hash)
  }
}
