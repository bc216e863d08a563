/** A sliding window of numbers, kept both in insertion order and sorted. */
export class SortedSlidingWindow {
  readonly #countMax: number
  readonly #inOrder: number[] = []
  readonly #sorted: number[] = []

  constructor(countMax: number) {
    this.#countMax = countMax
  }

  /** The numbers, oldest first. */
  get inOrder(): readonly number[] {
    return this.#inOrder
  }
  get sorted(): readonly number[] {
    return this.#sorted
  }

  add(value: number): void {
    this.#inOrder.push(value)
    this.#sorted.splice(this.#placeOf(value), 0, value)
    const oldest = this.#inOrder.length > this.#countMax ? this.#inOrder.shift() : undefined
    if (oldest !== undefined) this.#sorted.splice(this.#placeOf(oldest), 1)
  }

  clear(): void {
    this.#inOrder.length = 0
    this.#sorted.length = 0
  }

  /** Returns the index of the first sorted number that is at least `value`. */
  #placeOf(value: number): number {
    let low = 0
    for (let high = this.#sorted.length; low < high;) {
      const middle = (low + high) >>> 1
      if ((this.#sorted[middle] ?? 0) < value) low = middle + 1
      else high = middle
    }
    return low
  }
}
