/** A set of event listeners, called in subscription order. */

export class Listeners<T> {
  readonly #listeners = new Set<(what: T) => void | Promise<void>>()

  add(listener: (what: T) => void | Promise<void>): Disposable {
    this.#listeners.add(listener)
    return { [Symbol.dispose]: () => this.#listeners.delete(listener) }
  }

  /** Calls and awaits all listeners, then rethrows the first error. */
  async tell(what: T): Promise<void> {
    const told = await Promise.allSettled(
      [...this.#listeners].map(async (listener) => listener(what)),
    )
    for (const outcome of told) if (outcome.status === 'rejected') throw outcome.reason
  }
}
