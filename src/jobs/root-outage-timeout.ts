/** Limits how long a build waits for an offline root, since build tools would just appear to hang. */
import type { Clock, Timer } from '../base/clock.ts'
import type { Event } from '../wire/api/api.ts'

export interface RootWaitPolicy {
  waitMs(): number
  error(): Error
}

/** Reads the events of one request, and aborts once the root has been offline for too long. */
export class RootOutageTimeout implements Disposable {
  readonly #clock: Clock
  readonly #abort: AbortController
  readonly #waitPolicy: RootWaitPolicy
  #timer: Timer | undefined

  constructor(clock: Clock, abort: AbortController, waitPolicy: RootWaitPolicy) {
    this.#clock = clock
    this.#abort = abort
    this.#waitPolicy = waitPolicy
  }

  see(event: Event): void {
    if (event.type === 'request') this.#set(event.request.accepted === 'local')
    else if (event.type === 'notice' && event.root !== undefined) this.#set(event.root === 'lost')
  }

  #set(isOffline: boolean): void {
    if (!isOffline) return this[Symbol.dispose]()
    this.#timer ??= this.#clock.setTimer(this.#waitPolicy.waitMs(), () =>
      this.#abort.abort(this.#waitPolicy.error()),
    )
  }

  [Symbol.dispose](): void {
    this.#timer?.cancel()
    this.#timer = undefined
  }
}
