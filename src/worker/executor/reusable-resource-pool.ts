/** A pool that reuses resources of finished builds where that is cheaper than creating and removing them. */
import type { Clock, Timer } from '../../base/clock.ts'

/** Maximum number of pooled resources; further ones are discarded. */
const SPARES_MAX = 64
/** Sweep interval. A resource that is unused between two sweeps is discarded, so an idle node keeps none. */
const LOOK_MS = 5_000

export class ReusableResourcePool<Resource> implements AsyncDisposable {
  readonly #clock: Clock
  readonly #discard: (resource: Resource) => Promise<void>
  readonly #onError: (error: unknown) => void
  /** The pooled resources, oldest first. */
  #kept: { readonly resource: Resource; isSeen: boolean }[] = []
  readonly #discarding = new Set<Promise<void>>()
  #timer: Timer | undefined

  constructor(
    { clock, onError }: { readonly clock: Clock; readonly onError: (error: unknown) => void },
    discard: (resource: Resource) => Promise<void>,
  ) {
    this.#clock = clock
    this.#discard = discard
    this.#onError = onError
  }

  /** Takes the most recently pooled resource that satisfies `fits`. */
  take(fits: (resource: Resource) => boolean = () => true): Resource | undefined {
    const at = this.#kept.findLastIndex(({ resource }) => fits(resource))
    return at === -1 ? undefined : this.#kept.splice(at, 1)[0]?.resource
  }

  keep(resource: Resource): void {
    if (this.#kept.length === SPARES_MAX) this.#drop(resource)
    else this.#kept.push({ resource, isSeen: false })
    this.#timer ??= this.#clock.setTimer(LOOK_MS, () => this.#look())
  }

  /** Discards all pooled resources. All builds must have ended. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#timer?.cancel()
    for (const { resource } of this.#kept.splice(0)) this.#drop(resource)
    await Promise.all(this.#discarding)
  }

  #look(): void {
    for (const { resource, isSeen } of this.#kept) if (isSeen) this.#drop(resource)
    this.#kept = this.#kept.filter(({ isSeen }) => !isSeen)
    for (const spare of this.#kept) spare.isSeen = true
    this.#timer =
      this.#kept.length === 0 ? undefined : this.#clock.setTimer(LOOK_MS, () => this.#look())
  }

  #drop(resource: Resource): void {
    const task = this.#discard(resource)
      .catch(this.#onError)
      .finally(() => this.#discarding.delete(task))
    this.#discarding.add(task)
  }
}
