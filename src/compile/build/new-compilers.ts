/** Tracks the compilers of one build that the mesh is not known to have. The first job of such a compiler waits for its upload. */
import { BoundedMap } from '../../base/bounded-map.ts'

const KNOWN_MAX = 64

/** Compilers known to be already uploaded to the mesh, shared by all builds in this process. */
const known = new BoundedMap<string, true>(KNOWN_MAX)

export class CompilerUploadTracker {
  readonly #keys = new Set<string>()

  get size(): number {
    return this.#keys.size
  }

  /** Tracks a compiler as needing an upload. Returns false if it is uploaded or tracked already, or the set is full. */
  add(key: string): boolean {
    if (known.has(key) || this.#keys.has(key) || this.size >= KNOWN_MAX) return false
    this.#keys.add(key)
    return true
  }

  markKnown(key: string): void {
    this.#keys.delete(key)
    known.setNewest(key, true)
  }
}
