/** Does a piece of work on the next turn of the event loop, once for all who have asked for it until then. */
export class OncePerTurn {
  readonly #work: () => void
  #asked: NodeJS.Immediate | undefined

  constructor(work: () => void) {
    this.#work = work
  }

  ask(): void {
    this.#asked ??= setImmediate(() => this.hurry())
  }

  /** Does the work now, if it is asked for. */
  hurry(): void {
    if (this.#asked === undefined) return
    clearImmediate(this.#asked)
    this.#asked = undefined
    this.#work()
  }
}
