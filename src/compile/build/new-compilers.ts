/** Tracks the compilers of one build that the mesh is not known to have. The first job of such a compiler waits for its upload. */
import { BoundedMap } from '../../base/bounded-map.ts'
import type { CompileJob } from '../job/derivation.ts'

const KNOWN_MAX = 64

/** Compilers known to be already uploaded to the mesh, shared by all builds in this process. */
const known = new BoundedMap<string, true>(KNOWN_MAX)

/** A compiler is its files. `g++` and `/usr/bin/c++` need one upload, whatever their options are. */
const keyOf = ({ layers }: CompileJob): string =>
  (layers.at(-1)?.entries ?? [])
    .flatMap((entry) => (entry.kind === 'file' ? entry.digest : []))
    .toSorted()
    .join()

export class CompilerUploadTracker {
  readonly #keys = new Set<string>()

  get size(): number {
    return this.#keys.size
  }

  /** Tracks a compiler as needing an upload. Returns false if it is uploaded or tracked already, or the set is full. */
  add(job: CompileJob): boolean {
    const key = keyOf(job)
    if (known.has(key) || this.#keys.has(key) || this.size >= KNOWN_MAX) return false
    this.#keys.add(key)
    return true
  }

  markKnown(job: CompileJob): void {
    const key = keyOf(job)
    this.#keys.delete(key)
    known.setNewest(key, true)
  }
}
