/** Clients of this API do not show what a call waits for: without a deadline, nobody would hear that the root is lost. */
import type { Clock, Timer } from '../../base/clock.ts'
import type { Event } from '../../wire/api.ts'
import { GrpcError, STATUS } from '../grpc/status.ts'

const ROOT_MS = 5 * 60_000

/** Reads the events of one request, and aborts once the root has been away for too long. */
export class RootDeadline implements Disposable {
  readonly #clock: Clock
  readonly #abort: AbortController
  #timer: Timer | undefined

  constructor(clock: Clock, abort: AbortController) {
    this.#clock = clock
    this.#abort = abort
  }

  see(event: Event): void {
    if (event.type === 'request') this.#set(event.request.accepted === 'local')
    else if (event.type === 'notice' && event.root !== undefined) this.#set(event.root === 'lost')
  }

  #set(isAway: boolean): void {
    if (!isAway) return this[Symbol.dispose]()
    const message = `MESH0120: the root was not reached for ${ROOT_MS / 60_000} min; see: mesh status`
    this.#timer ??= this.#clock.setTimer(ROOT_MS, () =>
      this.#abort.abort(new GrpcError(STATUS.failedPrecondition, message)),
    )
  }

  [Symbol.dispose](): void {
    this.#timer?.cancel()
    this.#timer = undefined
  }
}
