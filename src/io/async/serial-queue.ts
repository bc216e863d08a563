/** Runs tasks one at a time, in the order of their calls. A failed task does not affect the next. */
export class SerialQueue {
  #last: Promise<unknown> = Promise.resolve()

  run<T>(task: () => Promise<T>): Promise<T> {
    const done = this.#last.then(task)
    this.#last = done.catch(() => undefined)
    return done
  }

  /** Resolves when the tasks queued so far have ended. Never rejects. */
  settled(): Promise<unknown> {
    return this.#last
  }
}
