/**
 * Things that wait to be looked at, each once, in the order in which they were marked.
 *
 * Mostly there is one at a time, several times for each job. That one is kept in a field: a `Set` allocates a new
 * table each time that it has become empty.
 */
export class Marked<T extends object> {
  #first: T | undefined
  readonly #others = new Set<T>()
  /** Stands before the oldest of the others. It is never run to its end, so it sees all that are added later. */
  readonly #oldest = this.#others.values()

  get size(): number {
    return this.#others.size + (this.#first === undefined ? 0 : 1)
  }

  add(marked: T): void {
    if (marked === this.#first) return
    if (this.size === 0) this.#first = marked
    else this.#others.add(marked)
  }

  /** Takes the oldest mark; undefined when there is none. */
  take(): T | undefined {
    const first = this.#first
    this.#first = undefined
    if (first !== undefined || this.#others.size === 0) return first
    const { value } = this.#oldest.next()
    if (value !== undefined) this.#others.delete(value)
    return value
  }
}
