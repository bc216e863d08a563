/** Runs tasks one at a time, in the order of their calls. A failed task does not affect the next. */
export class SerialQueue {
  #last: Promise<void> = Promise.resolve()

  run<T>(task: () => Promise<T>): Promise<T> {
    const done = this.#last.then(task)
    this.#last = done.then(ignore, ignore)
    return done
  }

  /** Resolves when the tasks queued so far have ended. Never rejects. */
  settled(): Promise<void> {
    return this.#last
  }
}

const ignore = (): void => undefined
