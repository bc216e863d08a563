/** The progress of requests that share a link. The peer serves them in turns, so a frame for one counts for the others. */
import type { Clock } from '../../base/clock.ts'
import { DownloadProgress, type SourceActivity } from '../fetch/progress.ts'
import { awaitUnlessStalled } from '../fetch/stall-watch.ts'

/** A request that gets no turn for this long is being skipped, and the frames of others no longer count for it. */
const TURN_MS = 60_000

export interface LinkWaiter extends Disposable {
  /** Throws a `SourceError` if the request stalls first. */
  wait<T>(promise: Promise<T>): Promise<T>
  /** Records activity for this request itself. */
  note(activity: SourceActivity): void
}

export class LinkWaiters {
  readonly #clock: Clock
  readonly #listeners = new Set<(activity: SourceActivity, nowMs: number) => void>()

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** `signal` also ends the waiter, since the loser of a hedged request is aborted and never read again. */
  add(
    signal: AbortSignal,
    sizeBytes = 0,
    onActivity?: (activity: SourceActivity) => void,
  ): LinkWaiter {
    const clock = this.#clock
    let servedAtMs = clock.nowMs()
    const progress = new DownloadProgress(sizeBytes, servedAtMs)
    const listener = (activity: SourceActivity, nowMs: number): void => {
      if (signal.aborted) return void this.#listeners.delete(listener)
      if (nowMs - servedAtMs >= TURN_MS) return
      progress.note(activity, nowMs)
      onActivity?.(activity)
    }
    this.#listeners.add(listener)
    return {
      wait: (promise) => awaitUnlessStalled(clock, promise, progress),
      note(activity) {
        if (activity === 'data') servedAtMs = clock.nowMs()
        progress.note(activity, clock.nowMs())
      },
      [Symbol.dispose]: () => void this.#listeners.delete(listener),
    }
  }

  noteFrame(activity: SourceActivity): void {
    const nowMs = this.#clock.nowMs()
    for (const listener of this.#listeners) listener(activity, nowMs)
  }
}
