/** A clock that runs in real time, and that a test can advance by days. */
import type { Timer } from '../../../src/base/clock.ts'
import { HEARTBEAT_MS } from '../../../src/wire/work/work-messages.ts'
import { AdvancingClock } from '../../support/advancing-clock.ts'

export const DAY_MS = 24 * 3600_000
/** Heartbeats renew certificates and switch machines, so they run faster than other timers. */
const HEARTBEAT_SPEEDUP = 10

export class Calendar extends AdvancingClock {
  #passedDays = 0
  /** The days that only the wall clock has counted. */
  #suspendedDays: number

  /** Starts `day` days from now. */
  constructor(day = 0) {
    super()
    this.#suspendedDays = day
  }

  get day(): number {
    return this.#passedDays + this.#suspendedDays
  }
  override wallMs(): number {
    return super.wallMs() + this.#suspendedDays * DAY_MS
  }

  override setTimer(delayMs: number, fire: () => void): Timer {
    return super.setTimer(delayMs === HEARTBEAT_MS ? delayMs / HEARTBEAT_SPEEDUP : delayMs, fire)
  }

  pass(days: number): void {
    this.#passedDays += days
    this.advance(days * DAY_MS)
  }

  /** Advances only the wall clock, as when all machines are suspended. */
  suspend(days: number): void {
    this.#suspendedDays += days
  }
}
