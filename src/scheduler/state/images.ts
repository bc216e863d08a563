/**
 * The journaled names of the trees that store nodes keep: images, and pinned closures. Scheduling does not use them: names
 * are resolved to trees at submission, so they can change while jobs run.
 */
import type { Digest } from '../../wire/core/digest.ts'
import type { JournalRecord } from '../../wire/work/journal-records.ts'
import { IMAGES_MAX, type NamedImage } from '../../wire/images/images.ts'

export type ImageJournalRecord = Extract<JournalRecord, { type: 'image-set' | 'image-removed' }>

export class ImageNameTable {
  readonly #byName = new Map<string, NamedImage>()

  evolve(fact: ImageJournalRecord): void {
    if (fact.type === 'image-removed') {
      this.#byName.delete(fact.name)
      return
    }
    if (this.#byName.size < IMAGES_MAX || this.#byName.has(fact.name))
      this.#byName.set(fact.name, fact)
  }

  /** Whether journal compaction must keep the record. */
  needs(fact: ImageJournalRecord): boolean {
    if (fact.type === 'image-removed') return false
    const now = this.#byName.get(fact.name)
    return now?.version === fact.version && now.digest === fact.digest
  }

  get size(): number {
    return this.#byName.size
  }
  find(name: string): NamedImage | undefined {
    return this.#byName.get(name)
  }
  isPin(closure: Digest): boolean {
    return this.#byName.values().some(({ pin, digest }) => pin !== undefined && digest === closure)
  }
  /** Returns all images, sorted by name. */
  list(): NamedImage[] {
    return [...this.#byName.values()].toSorted((a, b) => (a.name < b.name ? -1 : 1))
  }
}
