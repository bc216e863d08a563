/**
 * A parent's heartbeat for one child. The child sends a `sync` at the same interval, and the answer to it serves as the
 * heartbeat, so an idle link carries two messages in each interval instead of three.
 */
import type { DesiredStateChannel } from '../driver/driver.ts'

export class ChildHeartbeat {
  readonly #channel: DesiredStateChannel
  /** The link's activity since the last beat. `skipped`: that beat sent nothing. */
  #state: 'quiet' | 'synced' | 'answered' | 'skipped' = 'quiet'

  constructor(channel: DesiredStateChannel) {
    this.#channel = channel
  }

  /** Call when a `sync` arrives. */
  synced(): void {
    // The scheduler leaves some reports unanswered, and the child would then hear nothing for two intervals.
    if (this.#state === 'skipped') this.#channel.requestDesired()
    this.#state = 'synced'
  }

  /** Call when the desired state is sent. */
  sent(): void {
    if (this.#state === 'synced') this.#state = 'answered'
  }

  beat(): void {
    this.#state = this.#state === 'answered' ? 'skipped' : 'quiet'
    if (this.#state === 'quiet') this.#channel.requestDesired()
  }
}
