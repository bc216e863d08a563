/** A pool that reuses resources of finished builds where that is cheaper than creating and removing them. */
import type { Clock, Timer } from '../../base/clock.ts'

/** The number of parts that are kept; a further part is discarded at once. */
const SPARES_MAX = 64
/** A part that nobody took between two looks is discarded, so that an idle node has none. */
const LOOK_MS = 5_000

export class Spares<Part> implements AsyncDisposable {
  readonly #clock: Clock
  readonly #discard: (part: Part) => Promise<void>
  readonly #onError: (error: unknown) => void
  /** Oldest first. */
  #kept: { readonly part: Part; isSeen: boolean }[] = []
  readonly #discarding = new Set<Promise<void>>()
  #timer: Timer | undefined

  constructor(
    { clock, onError }: { readonly clock: Clock; readonly onError: (error: unknown) => void },
    discard: (part: Part) => Promise<void>,
  ) {
    this.#clock = clock
    this.#discard = discard
    this.#onError = onError
  }

  /** The part that fits and was kept last. */
  take(fits: (part: Part) => boolean = () => true): Part | undefined {
    const at = this.#kept.findLastIndex(({ part }) => fits(part))
    return at === -1 ? undefined : this.#kept.splice(at, 1)[0]?.part
  }

  keep(part: Part): void {
    if (this.#kept.length === SPARES_MAX) this.#drop(part)
    else this.#kept.push({ part, isSeen: false })
    this.#timer ??= this.#clock.setTimer(LOOK_MS, () => this.#look())
  }

  /** Once no build is alive. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#timer?.cancel()
    for (const { part } of this.#kept.splice(0)) this.#drop(part)
    await Promise.all(this.#discarding)
  }

  #look(): void {
    for (const { part, isSeen } of this.#kept) if (isSeen) this.#drop(part)
    this.#kept = this.#kept.filter(({ isSeen }) => !isSeen)
    for (const spare of this.#kept) spare.isSeen = true
    this.#timer =
      this.#kept.length === 0 ? undefined : this.#clock.setTimer(LOOK_MS, () => this.#look())
  }

  #drop(part: Part): void {
    const task = this.#discard(part)
      .catch(this.#onError)
      .finally(() => this.#discarding.delete(task))
    this.#discarding.add(task)
  }
}
