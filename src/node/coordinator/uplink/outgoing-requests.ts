/**
 * Forwards requests submitted at this node to the coordinator above. If that does not accept them promptly, they are
 * kept on disk until it does, or until this node coordinates them itself.
 */
import type { Logger } from 'pino'
import { deadline, type Clock } from '../../../base/clock.ts'
import { hasCode, MeshError, messageOf } from '../../../base/errors.ts'
import { BoundedMap } from '../../../base/bounded-map.ts'
import { raceWithAbort } from '../../../base/or-aborted.ts'
import type { RequestView } from '../../../wire/api/api.ts'
import type { RequestWire } from '../../../wire/work/journal-records.ts'
import type { ApiResponse, SubmitResponse } from '../../../wire/work/work-messages.ts'
import type { ForwardedCallContext } from '../calls/coordinator.ts'
import type { Outbox } from './outbox.ts'
import { cancelledRequestView } from './waiting-requests.ts'
import { pathOf } from '../../../wire/routes/route-path.ts'

/** Time to wait for the coordinator's acknowledgement before writing the request to the local outbox. */
const SOON_MS = 100
/** Time to wait for the coordinator before reporting to the user that the request is queued locally. */
const FORWARD_MS = 5_000
/** Timeout of a call to the coordinator. */
const ANSWER_MS = 15_000
/** Error codes of an unresponsive parent, after which forwarding further requests is pointless. */
const UNANSWERED = ['MESH0120', 'MESH0505'] as const
/** Maximum number of refused or cancelled requests remembered for clients that follow them. */
const ENDED_MAX = 1_000

interface OutgoingDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly outbox: Outbox
  /** This node's own coordinator, which takes a request when the node is cut off. */
  readonly local: {
    submit(request: RequestWire): Promise<unknown>
    ownsRequest(id: string): boolean
  }
  /** Returns whether this node should coordinate the request itself. */
  readonly answersFor: (request: RequestWire) => boolean
  readonly isReached: () => boolean
  readonly handOver: (request: RequestWire, from: ForwardedCallContext) => Promise<SubmitResponse>
  /** Sends a POST to the coordinator with this node's identity. */
  readonly ask: (path: string) => Promise<ApiResponse>
}

export class OutgoingRequests implements AsyncDisposable {
  readonly #deps: OutgoingDeps
  /** In-flight forwarding calls by request id. */
  readonly #underWay = new Map<string, Promise<string | undefined>>()
  #isForwarding = false
  #isAdopting = false
  /** Ids of requests that a parent may have accepted although no response arrived. */
  readonly #offered = new Set<string>()
  readonly #refused = new BoundedMap<string, MeshError>(ENDED_MAX)
  /** Final views of the requests that were cancelled while in the outbox. */
  readonly #withdrawn = new BoundedMap<string, RequestView>(ENDED_MAX)

  constructor(deps: OutgoingDeps) {
    this.#deps = deps
  }

  get waiting(): ReadonlyMap<string, RequestWire> {
    return this.#deps.outbox.waiting
  }
  wasOffered(id: string): boolean {
    return this.#offered.has(id)
  }

  /** Forwards a request. Resolves with the coordinator's view of it, if any, or after a timeout with the request queued on disk. */
  async send(request: RequestWire): Promise<string | undefined> {
    const { clock, log, outbox } = this.#deps
    this.#refused.delete(request.id)
    this.#withdrawn.delete(request.id)
    outbox.reserve(request)
    const forwarded = this.#forward(request)
    if (!(await this.#isDoneSoon(forwarded))) await outbox.put(request)
    using limit = deadline(
      clock,
      FORWARD_MS,
      () => new MeshError('MESH0120', 'the root did not answer in time'),
    )
    let shown: string | undefined
    try {
      shown = await raceWithAbort(forwarded, limit.signal)
    } catch (error) {
      log.info(
        { request: request.id, reason: messageOf(error) },
        'request is kept until the root is back',
      )
    }
    const refusal = this.refusalOf(request.id)
    if (refusal !== undefined) throw refusal
    return shown
  }

  refusalOf(id: string): MeshError | undefined {
    return this.#refused.get(id)
  }

  /** Returns the final view of a request that was cancelled while in the outbox. */
  withdrawnView(id: string): RequestView | undefined {
    return this.#withdrawn.get(id)
  }

  /** Cancels a queued request. A parent that may already have it is notified after reconnecting. */
  async withdraw(request: RequestWire): Promise<RequestView> {
    const view = cancelledRequestView(request, this.#deps.clock.wallMs())
    this.#withdrawn.set(request.id, view)
    await this.#deps.outbox.remove(request.id)
    return view
  }

  /** Starts forwarding all queued requests. Call on every new link. */
  forwardSoon(): void {
    if (this.#isForwarding) return
    this.#isForwarding = true
    void this.#forwardAll()
      .catch((error: unknown) =>
        this.#deps.log.info({ reason: messageOf(error) }, 'requests could not be handed over yet'),
      )
      .finally(() => {
        this.#isForwarding = false
      })
  }

  /** Moves queued requests to the local coordinator, when no parent is reachable. */
  adopt(): void {
    if (this.#isAdopting) return
    this.#isAdopting = true
    void this.#adoptAll()
      .catch((error: unknown) =>
        this.#deps.log.warn({ err: error }, 'waiting requests could not be taken over'),
      )
      .finally(() => {
        this.#isAdopting = false
      })
  }

  /** Cancels any copies at the parent of requests that this node has since taken over or cancelled. */
  async settleOffered(): Promise<void> {
    for (const id of [...this.#offered]) {
      if (!this.#deps.local.ownsRequest(id) && !this.#withdrawn.has(id)) continue
      const { status } = await this.#deps.ask(pathOf('POST /api/requests/{id}/cancel', { id }))
      if (status === 200 || status === 404) this.#offered.delete(id)
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#deps.outbox[Symbol.asyncDispose]()
  }

  #isDoneSoon(work: Promise<unknown>): Promise<boolean> {
    return new Promise((resolve) => {
      const timer = this.#deps.clock.setTimer(SOON_MS, () => resolve(false))
      void work
        .then(
          () => resolve(true),
          () => resolve(false),
        )
        .finally(() => timer.cancel())
    })
  }

  /** Forwards a request independently of all others, or joins the call already in flight for it. */
  #forward(request: RequestWire): Promise<string | undefined> {
    const { id } = request
    const known = this.#underWay.get(id)
    if (known !== undefined) return known
    const forwarded = this.#forwardOne(request).finally(() => this.#underWay.delete(id))
    this.#underWay.set(id, forwarded)
    return forwarded
  }

  /** Forwards all queued requests. One request's error does not block the others. */
  async #forwardAll(): Promise<void> {
    let failure: Error | undefined
    for (const request of [...this.#deps.outbox.waiting.values()]) {
      try {
        await this.#forward(request)
      } catch (error) {
        failure ??= error instanceof Error ? error : new Error(messageOf(error))
        if (!this.#deps.isReached() || hasCode(error, ...UNANSWERED)) break
      }
    }
    if (failure !== undefined) throw failure
  }

  async #forwardOne(request: RequestWire): Promise<string | undefined> {
    let shown: string | undefined
    const { clock, log, outbox, local, isReached, handOver } = this.#deps
    // Do not forward a request that this node began to coordinate itself just before a restart.
    if (!local.ownsRequest(request.id)) {
      using limit = deadline(
        clock,
        ANSWER_MS,
        () => new MeshError('MESH0120', 'the parent did not answer in time'),
      )
      try {
        // To cancel the parent's copy of a part would cancel its whole build.
        if (isReached() && request.partOf === undefined) this.#offered.add(request.id)
        const owner = await handOver(request, { via: undefined, hops: 0, signal: limit.signal })
        // Log parts at debug level, since a build has thousands of them.
        const level = request.partOf === undefined ? 'info' : 'debug'
        log[level]({ request: request.id, owner: owner.name }, 'request was handed over')
        shown = owner.request
        if (this.#withdrawn.has(request.id)) {
          await this.settleOffered()
          return undefined
        }
      } catch (error) {
        // A refusal by the coordinator is permanent, so it is not retried.
        if (!isPermanentRejection(error) && !isRefusedPiece(request, error)) throw error
        log.warn({ err: error, request: request.id }, 'request was refused by its coordinator')
        this.#refused.set(request.id, error)
      }
      this.#offered.delete(request.id)
    }
    await outbox.remove(request.id)
    return shown
  }

  async #adoptAll(): Promise<void> {
    const { log, outbox, local, answersFor } = this.#deps
    for (const request of [...outbox.waiting.values()]) {
      if (!answersFor(request)) continue
      await local.submit(request)
      await outbox.remove(request.id)
      log.info({ request: request.id }, 'no parent is reachable: this node coordinates it')
    }
  }
}

/** A piece is first checked by the coordinator, and its client waits for the answer. */
const isRefusedPiece = ({ piece }: RequestWire, error: unknown): error is MeshError =>
  piece !== undefined && hasCode(error, 'MESH0121', 'MESH0203', 'MESH0206', 'MESH0303')

export function isPermanentRejection(error: unknown): error is MeshError {
  return (
    error instanceof MeshError &&
    ['MESH0210', 'MESH0211', 'MESH0601', 'MESH0602', 'MESH0603', 'MESH0604'].includes(error.code)
  )
}
