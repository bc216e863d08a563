/**
 * A deduplicating FIFO queue of changed objects.
 *
 * It usually holds a single element, which is kept in a field because a `Set` reallocates each time it empties.
 */
export class DirtyQueue<T extends object> {
  #first: T | undefined
  readonly #others = new Set<T>()
  /** Iterator at the oldest element of `#others`. It is never exhausted, so it also sees later additions. */
  readonly #oldest = this.#others.values()

  get size(): number {
    return this.#others.size + (this.#first === undefined ? 0 : 1)
  }

  add(marked: T): void {
    if (marked === this.#first) return
    if (this.size === 0) this.#first = marked
    else this.#others.add(marked)
  }

  take(): T | undefined {
    const first = this.#first
    this.#first = undefined
    if (first !== undefined || this.#others.size === 0) return first
    const { value } = this.#oldest.next()
    if (value !== undefined) this.#others.delete(value)
    return value
  }
}
