/** Tracks the compilers of one build that the mesh is not known to have. The first job of such a compiler waits for its upload. */
import { BoundedMap } from '../../base/bounded-map.ts'

const KNOWN_MAX = 64

/** The compilers that any build of this process has found on the mesh. */
const known = new BoundedMap<string, true>(KNOWN_MAX)

export class CompilerUploadTracker {
  readonly #keys = new Set<string>()

  get size(): number {
    return this.#keys.size
  }

  /** Returns whether the compiler is new, and appears in this build for the first time. */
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
