/** Decides which request a submitted part is added to, without changing any state. */
import { MeshError } from '../../base/errors.ts'
import { encodeObject } from '../../wire/codec/cbor.ts'
import {
  DERIVATIONS_MAX,
  DerivationWire,
  type Derivation,
  type Graph,
} from '../../wire/jobs/derivation.ts'
import type { RequestWire } from '../../wire/work/journal-records.ts'
import {
  isInvocationTitle,
  type BuildDescription,
  type BuildUpdate,
} from '../../wire/jobs/build-details.ts'
import { awaitsFirstPart } from './make-request.ts'
import type { Request } from './model.ts'
import type { State } from './state.ts'
import { isRemoteAction } from '../../wire/jobs/remote-action.ts'

/** Maximum number of parts per request, including parts that add no derivation. */
export const PARTS_MAX = DERIVATIONS_MAX

export type PartDestination =
  | { readonly kind: 'new'; readonly id: string }
  /** The part joins an open request. `graph` has only the derivations that the request lacks. */
  | { readonly kind: 'open'; readonly request: Request; readonly graph: Graph }
  /** The request was cancelled, so the part is dropped. */
  | { readonly kind: 'cancelled'; readonly request: Request }

/** Chooses the part's request. O(part size), plus O(active requests) for a node's first part of a Bazel invocation. */
export function requestForPart(state: State, part: RequestWire, partOf: string): PartDestination {
  const named = state.requestOrPart(partOf)
  const to: PartDestination =
    named === undefined ? { kind: 'new', id: partOf } : destinationAt(named, part)
  if (to.kind !== 'new' || !hasActions(part)) return to
  for (const request of state.active) {
    if (request.wire.graph.name !== part.graph.name) continue
    const shared = destinationAt(request, part)
    if (
      shared.kind === 'new' ? shared.id === request.wire.id : isSameInvocation(request.wire, part)
    )
      return shared
  }
  return to
}

type Owner = Pick<RequestWire, 'user' | 'holder'>

export const isOwnedBy = (wire: RequestWire, { user, holder }: Owner): boolean =>
  wire.user === user && (wire.holder ?? holder) === holder

export const requestsNamed = (state: State, name: string): Request[] => [
  ...state.requests.values().filter(({ wire }) => wire.graph.name === name),
]

/** Returns the requests of a build, oldest first. An invocation has one for each priority. O(requests) for an invocation. */
export function requestsOfBuild(
  state: State,
  build: Pick<BuildUpdate, 'id' | 'title' | 'startedAtWall'> & Owner,
): Request[] {
  const candidates = isInvocationTitle(build.title)
    ? requestsNamed(state, build.title)
    : [state.requests.get(build.id) ?? []].flat()
  return candidates.filter(
    ({ wire, inParts }) =>
      inParts !== undefined && isOwnedBy(wire, build) && isSameRun(inParts.build, build),
  )
}

/** A build that 0.2 has journaled has no start. */
function isSameRun(
  known: BuildDescription | undefined,
  { startedAtWall }: Pick<BuildUpdate, 'startedAtWall'>,
): boolean {
  if (known === undefined || startedAtWall === undefined) return true
  return known.startedAtWall === undefined
    ? known.verdict?.exit === undefined
    : known.startedAtWall === startedAtWall
}

const hasActions = ({ graph }: RequestWire): boolean => graph.derivations.some(isRemoteAction)

/** Whether request and part are from one Bazel invocation, which a load balancer may spread over nodes. */
const isSameInvocation = (request: RequestWire, part: RequestWire): boolean =>
  request.graph.name === part.graph.name &&
  request.priority === part.priority &&
  request.replacesCached === part.replacesCached &&
  hasActions(part)

function destinationAt(request: Request, part: RequestWire): PartDestination {
  const { wire, inParts, steps } = request
  const isOwn =
    isOwnedBy(wire, part) &&
    (awaitsFirstPart(request) ||
      wire.entry.peerId === part.entry.peerId ||
      isSameInvocation(wire, part))
  const own = { kind: 'new', id: part.id } as const
  if (inParts === undefined || !isOwn) return own
  if (request.state === 'cancelled') return { kind: 'cancelled', request }
  const derivations = part.graph.derivations.filter(({ name }) => !steps.has(name))
  const hasRoom =
    steps.size + derivations.length <= DERIVATIONS_MAX && inParts.partIds.length < PARTS_MAX
  if (!inParts.isOpen || !hasRoom) return own
  if (awaitsFirstPart(request)) return { kind: 'new', id: wire.id }
  const wanted = [...new Set(part.graph.wanted)].filter((name) => !steps.has(name))
  return { kind: 'open', request, graph: { ...part.graph, derivations, wanted } }
}

/** Throws MESH0604 if the part redefines one of the request's derivation names. */
export function checkNoRedefinitions({ wire, steps }: Request, part: Graph): void {
  for (const derivation of part.derivations) {
    const known = steps.get(derivation.name)?.derivation
    if (known !== undefined && !isSame(known, derivation))
      throw new MeshError(
        'MESH0604',
        `request ${wire.id} has a different derivation with the name "${derivation.name}"`,
      )
  }
}

const isSame = (a: Derivation, b: Derivation): boolean =>
  Buffer.compare(encodeObject(DerivationWire, a), encodeObject(DerivationWire, b)) === 0
