/** Wakes a spawner that was stopped, and gives up one that hangs. Without it no build can start, end or be resumed. */
import type { Clock, Timer } from '../../base/clock.ts'

const TICK_MS = 1_000
/** Silence is counted in ticks, so that a suspended machine or a blocked daemon does not look like it. */
const SILENT_TICKS_MAX = 60

export interface WatchedSpawner {
  /** Whether anything waits for the spawner. */
  isNeeded(): boolean
  /** Whether it only waits for a CPU. */
  isRunnable(): boolean
  /** Sends a command that has an answer. */
  ask(): void
  wake(): void
  giveUp(problem: string): void
}

export class SpawnerWatchdog {
  readonly #clock: Clock
  readonly #spawner: WatchedSpawner
  #timer: Timer | undefined
  #silentTicks = 0

  constructor(clock: Clock, spawner: WatchedSpawner) {
    this.#clock = clock
    this.#spawner = spawner
  }

  /** Watches until the spawner is not needed any more. */
  watch(): void {
    this.#timer ??= this.#clock.setTimer(TICK_MS, () => {
      // Answers that have arrived are read first.
      const turn = setImmediate(() => this.#tick())
      this.#timer = { cancel: () => clearImmediate(turn) }
    })
  }

  heard(): void {
    this.#silentTicks = 0
  }

  stop(): void {
    this.#timer?.cancel()
  }

  #tick(): void {
    const spawner = this.#spawner
    this.#timer = undefined
    if (!spawner.isNeeded()) return this.heard()
    if (this.#silentTicks >= SILENT_TICKS_MAX)
      return spawner.giveUp(
        `the spawner did not answer for ${(SILENT_TICKS_MAX * TICK_MS) / 1000} s`,
      )
    if (this.#silentTicks === 0) spawner.ask()
    else spawner.wake()
    if (this.#silentTicks === 0 || !spawner.isRunnable()) this.#silentTicks += 1
    this.watch()
  }
}
