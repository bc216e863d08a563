/**
 * Forwards requests submitted at this node to the coordinator above. If that does not accept them promptly, they are
 * kept on disk until it does, or until this node coordinates them itself.
 */
import type { Logger } from 'pino'
import { deadline, type Clock } from '../../../base/clock.ts'
import { hasCode, MeshError, messageOf } from '../../../base/errors.ts'
import { BoundedMap } from '../../../base/bounded-map.ts'
import { orAborted } from '../../../base/or-aborted.ts'
import type { RequestView } from '../../../wire/api/api.ts'
import type { RequestWire } from '../../../wire/work/journal-records.ts'
import type { ApiAnswer, Owner as OwnerAnswer } from '../../../wire/work/work-messages.ts'
import type { Passed } from '../calls/coordinator.ts'
import type { Outbox } from './outbox.ts'
import { viewOfWithdrawn } from './waiting-requests.ts'

/** Most owners have journaled a request sooner: it need not be written here. */
const SOON_MS = 100
/** How long a user waits for the owner before hearing that the request is kept here. */
const FORWARD_MS = 5_000
/** How long the owner may take to answer. */
const ANSWER_MS = 15_000
/** The parent did not answer at all: it would not answer for the next request either. */
const UNANSWERED = ['MESH0120', 'MESH0505'] as const
/** Refused and cancelled requests that are remembered for who follows them. */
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
  /** Whether this node answers for the request now. */
  readonly answersFor: (request: RequestWire) => boolean
  /** Whether there is a link to a parent. */
  readonly isReached: () => boolean
  readonly handOver: (request: RequestWire, from: Passed) => Promise<OwnerAnswer>
  /** A POST to the owner, in the name of this node. */
  readonly ask: (path: string) => Promise<ApiAnswer>
}

export class OutgoingRequests implements AsyncDisposable {
  readonly #deps: OutgoingDeps
  /** Requests that are being handed over, by id. */
  readonly #underWay = new Map<string, Promise<string | undefined>>()
  #isForwarding = false
  #isAdopting = false
  /** Requests that a parent may have taken over although its answer was not heard. */
  readonly #offered = new Set<string>()
  /** Requests that their owner did not take, and why. */
  readonly #refused = new BoundedMap<string, MeshError>(ENDED_MAX)
  /** Requests that were cancelled while they waited here. */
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

  /**
   * Resolves when the owner has the request, or could not be asked in time and it is on the disk. Gives the request as its
   * owner shows it, where that says so.
   */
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
      shown = await orAborted(forwarded, limit.signal)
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

  /** Why its owner did not take a request that was sent lately. */
  refusalOf(id: string): MeshError | undefined {
    return this.#refused.get(id)
  }

  /** How a request ended that was cancelled while it waited here. */
  withdrawnView(id: string): RequestView | undefined {
    return this.#withdrawn.get(id)
  }

  /** Cancels a request that waits here. A parent that may have it nevertheless hears so once it is reached. */
  async withdraw(request: RequestWire): Promise<RequestView> {
    const view = viewOfWithdrawn(request, this.#deps.clock.wallMs())
    this.#withdrawn.set(request.id, view)
    await this.#deps.outbox.remove(request.id)
    return view
  }

  /** Sends all that waits; to be called at every new link. */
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

  /** Nobody above can be reached: what waits to be handed over is answered for here. */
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

  /** A parent that may have taken over what this node answered for since, or what was cancelled here, need not build it. */
  async settleOffered(): Promise<void> {
    for (const id of [...this.#offered]) {
      if (!this.#deps.local.ownsRequest(id) && !this.#withdrawn.has(id)) continue
      const { status } = await this.#deps.ask(`/api/requests/${id}/cancel`)
      if (status === 200 || status === 404) this.#offered.delete(id)
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#deps.outbox[Symbol.asyncDispose]()
  }

  /** False as soon as it fails. */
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

  /** Each request by itself, so that none waits until its owner has answered for another. */
  #forward(request: RequestWire): Promise<string | undefined> {
    const { id } = request
    const known = this.#underWay.get(id)
    if (known !== undefined) return known
    const forwarded = this.#forwardOne(request).finally(() => this.#underWay.delete(id))
    this.#underWay.set(id, forwarded)
    return forwarded
  }

  /** One that its owner does not take now holds up no other. */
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
    // It was taken over just before this node ended.
    if (!local.ownsRequest(request.id)) {
      using limit = deadline(
        clock,
        ANSWER_MS,
        () => new MeshError('MESH0120', 'the parent did not answer in time'),
      )
      try {
        if (isReached()) this.#offered.add(request.id)
        const owner = await handOver(request, { via: undefined, hops: 0, signal: limit.signal })
        // A build has thousands of parts.
        const level = request.partOf === undefined ? 'info' : 'debug'
        log[level]({ request: request.id, owner: owner.name }, 'request was handed over')
        shown = owner.request
        if (this.#withdrawn.has(request.id)) {
          await this.settleOffered()
          return undefined
        }
      } catch (error) {
        // The owner has looked at it and does not want it; asked again it would say the same.
        if (!isRefusal(error)) throw error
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

/** An answer of the owner itself, which would be the same the next time. */
export function isRefusal(error: unknown): error is MeshError {
  return (
    error instanceof MeshError &&
    ['MESH0210', 'MESH0211', 'MESH0601', 'MESH0602', 'MESH0603', 'MESH0604'].includes(error.code)
  )
}
