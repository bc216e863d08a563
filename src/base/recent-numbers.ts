/** The last so many numbers, in the order in which they came and sorted: adding one needs no sorting. */
export class RecentNumbers {
  readonly #countMax: number
  readonly #inOrder: number[] = []
  readonly #sorted: number[] = []

  constructor(countMax: number) {
    this.#countMax = countMax
  }

  /** The oldest first. */
  get inOrder(): readonly number[] {
    return this.#inOrder
  }
  /** The smallest first. */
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

  /** The place of the first number that is not smaller. */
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
