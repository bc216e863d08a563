/** Assembles a large graph from its pieces, and fails its request if the client stops sending them. */
import { DeadlineQueue } from '../../base/indexed-heap.ts'
import { MeshError } from '../../base/errors.ts'
import { formatDuration } from '../../base/units.ts'
import type { GraphPiece } from '../../wire/jobs/graph-pieces.ts'
import type { RequestWire } from '../../wire/work/journal-records.ts'
import { checkPiece } from '../state/check-request.ts'
import { lacksPieces, type Request } from '../state/model.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { State } from '../state/state.ts'
import type { RequestFinisher } from './requests.ts'
import { isOwnedBy } from '../state/destination.ts'

export const PIECE_TIMEOUT_MS = 5 * 60_000

/**
 * Returns whether the piece is new, or false if it is a repeated one or its request has ended. Throws MESH0604 if it is
 * not the next piece of one of its user's requests, and the errors of `checkPiece`.
 */
export function isNewPiece(state: State, wire: RequestWire, { of, from }: GraphPiece): boolean {
  const request = state.requestOrPart(of)
  const { derivations } = wire.graph
  if (request === undefined && wire.id === of && derivations.length === 0) return true
  const total = request?.wire.piece?.total
  if (request === undefined || total === undefined || !isOwnedBy(request.wire, wire))
    throw new MeshError('MESH0604', `${of} is not a request of ${wire.user} that takes pieces`)
  const { size } = request.steps
  const end = from + derivations.length
  if (request.state !== 'active' || end <= size) return false
  if (from !== size || end > total)
    throw new MeshError(
      'MESH0604',
      `${of} has ${size} of ${total} derivations, and the piece has those from ${from} to ${end}`,
    )
  checkPiece(wire.graph, (name) => request.steps.get(name)?.derivation)
  return true
}

export class GraphAssembler {
  readonly #context: SchedulerContext
  readonly #requests: RequestFinisher
  readonly #deadlines = new DeadlineQueue<Request>()

  constructor(context: SchedulerContext, requests: RequestFinisher) {
    this.#context = context
    this.#requests = requests
  }

  get nextDeadlineMs(): number {
    return this.#deadlines.nextMs
  }

  recover(): void {
    for (const request of this.#context.state.active) this.#expectMore(request)
  }

  /** Adds a piece that `isNewPiece` has passed. Returns the request if its graph is now whole. */
  add(wire: RequestWire, { of }: GraphPiece): Request | undefined {
    const {
      graph: { derivations, wanted },
      submitted,
    } = wire
    this.#context.fact(
      derivations.length === 0
        ? { type: 'announced', request: wire }
        : {
            type: 'extended',
            request: of,
            graph: { derivations, wanted },
            ...(submitted && { submitted }),
          },
    )
    const request = this.#context.state.requests.get(of)
    if (request === undefined) return undefined
    this.#requests.makeRoom()
    this.#expectMore(request)
    return lacksPieces(request) ? undefined : request
  }

  #expectMore(request: Request): void {
    if (lacksPieces(request))
      this.#deadlines.set(request, this.#context.eventTime.nowMs + PIECE_TIMEOUT_MS)
    else this.#deadlines.delete(request)
  }

  tick(): void {
    for (const request of this.#deadlines.takeDue(this.#context.eventTime.nowMs)) {
      if (request.state !== 'active') continue
      this.#context.notice(
        request,
        `its client sent ${request.steps.size} of ${request.wire.piece?.total} derivations, and then nothing for ${formatDuration(PIECE_TIMEOUT_MS)}; submit it again`,
      )
      this.#requests.close(request, 'failed')
    }
  }
}
