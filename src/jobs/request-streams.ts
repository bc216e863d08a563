/** Follows the events of the requests that have a client's jobs, with one stream for each request. */
import type { Clock } from '../base/clock.ts'
import { MeshError } from '../base/errors.ts'
import type { Event } from '../wire/api/api.ts'
import type { JobApi, AssignedRequestRef } from './port.ts'
import { RootOutageTimeout, type RootWaitPolicy } from './root-outage-timeout.ts'

interface RequestStreamsDeps {
  readonly clock: Clock
  readonly port: () => JobApi
  readonly onEvent: (request: AssignedRequestRef, event: Event) => void
  /** Called when a stream ends before its request does, unless the client has left it. */
  readonly onBroken: (
    id: string,
    why: { readonly reason: unknown; readonly isTimeout: boolean },
  ) => void
}

export class RequestStreams {
  readonly #deps: RequestStreamsDeps
  readonly #waitPolicy: RootWaitPolicy
  readonly #streams = new Map<
    string,
    { readonly request: AssignedRequestRef; readonly abort: AbortController }
  >()

  constructor(deps: RequestStreamsDeps, waitPolicy: RootWaitPolicy) {
    this.#deps = deps
    this.#waitPolicy = waitPolicy
  }

  get isEmpty(): boolean {
    return this.#streams.size === 0
  }

  get requests(): AssignedRequestRef[] {
    return Array.from(this.#streams.values(), ({ request }) => request)
  }

  has(id: string): boolean {
    return this.#streams.has(id)
  }

  /** Consumes a request's event stream until it ends. Never rejects. */
  async follow(request: AssignedRequestRef): Promise<void> {
    const { clock, port, onEvent, onBroken } = this.#deps
    const { id } = request
    const abort = new AbortController()
    const stream = { request, abort }
    this.#streams.set(id, stream)
    const isBrief = request.isOpen !== undefined || request.accepted === 'local'
    let reason: unknown
    try {
      using deadline = new RootOutageTimeout(clock, abort, this.#waitPolicy)
      for await (const event of port().events(id, abort.signal, isBrief)) {
        if (this.#streams.get(id) !== stream) return
        deadline.see(event)
        if (event.type === 'end') this.#streams.delete(id)
        onEvent(request, event)
      }
    } catch (error) {
      reason = error
    }
    if (this.#streams.get(id) !== stream) return
    this.#streams.delete(id)
    if (abort.signal.aborted) reason = abort.signal.reason
    reason ??= new MeshError('MESH0505', `the events of ${id} ended early`)
    onBroken(id, { reason, isTimeout: abort.signal.aborted })
  }

  leave(id: string): void {
    this.#streams.get(id)?.abort.abort()
    this.#streams.delete(id)
  }

  /** Closes all streams and returns their requests. */
  leaveAll(): AssignedRequestRef[] {
    const { requests } = this
    for (const { id } of requests) this.leave(id)
    return requests
  }
}
