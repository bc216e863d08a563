/** LRU cache of parsed Nix and Guix closures. Most builds of a graph share their inputs. */
import { MeshError } from '../../base/errors.ts'
import { readClosure, type Closure } from '../../nix/archives/closure.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { cidOf, type BlobRef, type Digest } from '../../wire/core/digest.ts'

/** Maximum number of Nix objects in all cached closures, at about 500 bytes each. */
const OBJECTS_MAX = 50_000

export class ClosureCache {
  readonly #blobs: BlobStore
  readonly #closures = new Map<Digest, Closure>()
  #objectCount = 0

  constructor(blobs: BlobStore) {
    this.#blobs = blobs
  }

  /** Reads a closure. Throws MESH0501 if it is not in the store, and MESH0210 if it is malformed. */
  async read(ref: BlobRef): Promise<Closure> {
    const known = this.#closures.get(ref.digest)
    if (known !== undefined) {
      this.#closures.delete(ref.digest)
      this.#closures.set(ref.digest, known)
      return known
    }
    const closure = await readClosure(ref, (blob, bytesMax) => this.whole(blob, bytesMax))
    this.#closures.set(ref.digest, closure)
    this.#objectCount += closure.size
    for (const [digest, oldest] of this.#closures) {
      if (this.#objectCount <= OBJECTS_MAX) break
      this.#closures.delete(digest)
      this.#objectCount -= oldest.size
    }
    return closure
  }

  async whole(ref: BlobRef, bytesMax: number): Promise<Uint8Array> {
    const bytes = await this.#blobs.read(ref.digest, bytesMax)
    if (bytes !== undefined) return bytes
    throw new MeshError('MESH0501', `${cidOf(ref.digest)} is not in the store of this node`)
  }
}
