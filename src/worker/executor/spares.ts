/** A pool that reuses resources of finished builds where that is cheaper than creating and removing them. */
import type { Clock, Timer } from '../../base/clock.ts'

/** Maximum number of pooled resources; further ones are discarded. */
const SPARES_MAX = 64
/** Sweep interval. A resource that is unused between two sweeps is discarded, so an idle node keeps none. */
const LOOK_MS = 5_000

export class ReusableResourcePool<Part> implements AsyncDisposable {
  readonly #clock: Clock
  readonly #discard: (part: Part) => Promise<void>
  readonly #onError: (error: unknown) => void
  /** The pooled resources, oldest first. */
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

  /** Takes the most recently pooled resource that satisfies `fits`. */
  take(fits: (part: Part) => boolean = () => true): Part | undefined {
    const at = this.#kept.findLastIndex(({ part }) => fits(part))
    return at === -1 ? undefined : this.#kept.splice(at, 1)[0]?.part
  }

  keep(part: Part): void {
    if (this.#kept.length === SPARES_MAX) this.#drop(part)
    else this.#kept.push({ part, isSeen: false })
    this.#timer ??= this.#clock.setTimer(LOOK_MS, () => this.#look())
  }

  /** Discards all pooled resources. All builds must have ended. */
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
