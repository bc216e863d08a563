/** A map some of whose values are in pages of the archive (archive.ts). Keys and their order are always in memory. */
import assert from 'node:assert/strict'

export abstract class ArchivedPage {
  /** Decompresses this page, and puts its values back into all maps that refer to it. */
  abstract restore(): void
}

export type ReadonlyPagedMap<V> = Omit<PagedMap<V>, 'set' | 'delete'>

export class PagedMap<V> {
  readonly #entries = new Map<string, V | ArchivedPage>()

  get size(): number {
    return this.#entries.size
  }

  has(key: string): boolean {
    return this.#entries.has(key)
  }

  keys(): IteratorObject<string> {
    return this.#entries.keys()
  }

  /** Returns the value. If it is stored in a compressed page, decompresses that page first. */
  get(key: string): V | undefined {
    const entry = this.#entries.get(key)
    return entry instanceof ArchivedPage ? this.#restored(key, entry) : entry
  }

  /** Yields all values, decompressing every compressed page. Hot paths should use `loaded` or `readSteps`. */
  *values(): Generator<V> {
    for (const [key, entry] of this.#entries)
      yield entry instanceof ArchivedPage ? this.#restored(key, entry) : entry
  }

  *[Symbol.iterator](): Generator<[string, V]> {
    for (const [key, entry] of this.#entries)
      yield [key, entry instanceof ArchivedPage ? this.#restored(key, entry) : entry]
  }

  /** Yields the values that are not stored in compressed pages. */
  *loaded(): Generator<V> {
    for (const entry of this.#entries.values()) if (!(entry instanceof ArchivedPage)) yield entry
  }

  /** Iterates over the entries without decompressing; a compressed value appears as the page that contains it. */
  places(): IteratorObject<[string, V | ArchivedPage]> {
    return this.#entries.entries()
  }

  set(key: string, entry: V | ArchivedPage): void {
    this.#entries.set(key, entry)
  }

  delete(key: string): void {
    this.#entries.delete(key)
  }

  #restored(key: string, page: ArchivedPage): V {
    page.restore()
    const value = this.#entries.get(key)
    assert(
      value !== undefined && !(value instanceof ArchivedPage),
      'a page has the values of its keys',
    )
    return value
  }
}
