/** Ingests objects from the local Nix or Guix store, each with its closure. */
import { lstatSync, readdirSync, readFileSync } from 'node:fs'
import { basename, dirname } from 'node:path'
import { MeshError } from '../../base/errors.ts'
import { ingest } from '../../files/ingest.ts'
import type { ReadBlob } from '../../files/materialize.ts'
import {
  closureOf,
  encodeClosure,
  type Closure,
  type EncodedClosure,
  type StoreObject,
} from '../../nix/closure.ts'
import { blobStreamerOf, hashNar } from '../../nix/nar.ts'
import { ReferenceScanner, CandidateHashSet } from '../../nix/references.ts'
import { hashOf, isBaseName, isDerivation } from '../../nix/store-path.ts'
import type { Entry } from '../../wire/core/tree.ts'
import type { Upload } from '../../client/upload/upload.ts'
import { referencesOf } from '../../nix/derivation-hash.ts'
import { parseDerivation } from '../../nix/derivation-text.ts'
import type { StoreObjectLocation } from '../../nix/object-plan.ts'
import type { Registration } from './local-store.ts'

interface Names {
  readonly names: ReadonlyMap<string, string>
  readonly wanted: CandidateHashSet
}

export class LocalNixStoreReader {
  readonly #upload: Upload
  readonly #known = new Map<string, StoreObject>()
  /** For each scanned store directory, the names of all objects keyed by hash. */
  readonly #names = new Map<string, Names>()

  constructor(upload: Upload) {
    this.#upload = upload
  }

  /** Ingests the closure of a store path. `root` is the store's local path prefix. Throws MESH0205 for a missing object. */
  async closure(root: string, path: string): Promise<Entry> {
    const pending = [path]
    for (let next = pending.pop(); next !== undefined; next = pending.pop()) {
      if (this.#known.has(next)) continue
      const object = await this.#read(root, next)
      this.#known.set(next, object)
      pending.push(...object.references)
    }
    return this.#encode(closureOf(this.#known, [path]))
  }

  /** Ingests a valid path without its references. Throws MESH0502 if it was changed since it was registered. */
  async registered(
    root: string,
    { path, narSha256, references }: Registration,
  ): Promise<StoreObjectLocation> {
    const entry = await ingest(this.#upload.sink, root + path)
    const nar = await hashNar(entry, blobStreamerOf(this.#readBack))
    if (nar.sha256 !== narSha256)
      throw new MeshError(
        'MESH0502',
        `${root}${path} has the sha256 ${nar.sha256}, but its store has registered ${narSha256}`,
        {
          hints: [
            `repair it: ${path.startsWith('/gnu/') ? 'guix build --repair' : 'nix-store --repair-path'} ${path}`,
          ],
        },
      )
    const closure = this.#encode(
      new Map([[path, { path, entry, nar, references: references.toSorted() }]]),
    )
    return { kind: 'local', path, closure, needs: references.filter((other) => other !== path) }
  }

  #encode(closure: Closure): EncodedClosure['entry'] {
    const { entry, blobs } = encodeClosure(closure)
    for (const [{ digest }, bytes] of blobs) this.#upload.addBytes(digest, bytes)
    return entry
  }

  async #read(root: string, path: string): Promise<StoreObject> {
    if (lstatSync(root + path, { throwIfNoEntry: false }) === undefined)
      throw new MeshError(
        'MESH0205',
        `${root}${path} does not exist, though a derivation needs it`,
        {
          hints: [
            'instantiate the derivation again: the object was removed by a garbage collection',
          ],
        },
      )
    const entry = await ingest(this.#upload.sink, root + path)
    const { names, wanted } = this.#namesIn(root + dirname(path))
    const scanner = new ReferenceScanner(wanted)
    const nar = await hashNar(entry, blobStreamerOf(this.#readBack), (piece) =>
      scanner.update(piece),
    )
    if (entry.kind === 'file' && isDerivation(path)) {
      const derivation = parseDerivation(readFileSync(root + path, 'latin1'), path)
      return { path, entry, nar, references: referencesOf(derivation) }
    }
    const references = [...scanner.found].map((hash) => `${dirname(path)}/${names.get(hash)}`)
    return { path, entry, nar, references: references.toSorted() }
  }

  readonly #readBack: ReadBlob = ({ digest }) => {
    const blob = this.#upload.find(digest)
    if (blob === undefined) throw new MeshError('MESH0001', `${digest} was not read here`)
    return blob.open()
  }

  #namesIn(directory: string): Names {
    const known = this.#names.get(directory)
    if (known !== undefined) return known
    const names = new Map(
      readdirSync(directory)
        .filter(isBaseName)
        .map((name) => [hashOf(basename(name)), name]),
    )
    const found = { names, wanted: new CandidateHashSet(names.keys()) }
    this.#names.set(directory, found)
    return found
  }
}
