/** Coalesces calls: runs a task once on the next turn of the event loop, however often it was requested. */
export class CoalescedTask {
  readonly #work: () => void
  #asked: NodeJS.Immediate | undefined

  constructor(work: () => void) {
    this.#work = work
  }

  ask(): void {
    this.#asked ??= setImmediate(() => this.hurry())
  }

  /** Runs the task now, if it is scheduled. */
  hurry(): void {
    if (this.#asked === undefined) return
    clearImmediate(this.#asked)
    this.#asked = undefined
    this.#work()
  }
}
