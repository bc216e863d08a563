/**
 * The interface of the coordinator, the node that schedules and journals requests: this node if it has no parent,
 * otherwise a node up the tree. The rest of the daemon does not know which.
 */
import {
  Announced as AnnouncedSchema,
  type Announced,
  type Announcement,
} from '../../../wire/core/announcement.ts'
import type { Digest } from '../../../wire/core/digest.ts'
import type { RequestWire } from '../../../wire/work/journal-records.ts'
import type { SignedResult } from '../../../wire/jobs/result.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import type { ApiAnswer, BlobLocations, Owner, Question } from '../../../wire/work/work-messages.ts'
import {
  ApiAnswer as ApiAnswerSchema,
  Certified as CertifiedSchema,
  Done as DoneSchema,
  BlobLocations as BlobLocationsSchema,
  Owner as OwnerSchema,
  Results as ResultsSchema,
  Token as TokenSchema,
} from '../../../wire/work/work-messages.ts'
import { MeshError } from '../../../base/errors.ts'
import type { TokenHolder } from '../../../wire/trust/access-token.ts'
import { encodeObject } from '../../../wire/codec/cbor.ts'
import type { LinkHandlers, PeerLink } from '../../links/peer-link.ts'
import type { ParentStatus } from '../../links/parents.ts'
import type { ChildCall } from '../../trust/link-rules.ts'
import type { Caller } from '../../trust/principals.ts'

/** Hops that a question may take up the tree: beyond it two nodes name each other as parents. */
const HOPS_MAX = 16

/** A question of the API as it travels to the owner. */
export interface ApiCall {
  readonly verb: 'GET' | 'POST'
  /** Path and query, such as `/api/jobs?request=r-…`. */
  readonly path: string
  readonly body: string
  readonly by: Caller
  /** Nodes that it went through. */
  readonly hops: number
}

/** How a question of a child got here. */
export interface Passed {
  /** The child; undefined for questions of this node itself. */
  readonly via: string | undefined
  /** Nodes that it went through. */
  readonly hops: number
  readonly signal: AbortSignal
}

/** How the events of a request are asked for. */
export interface Watching extends Passed {
  /** The events of the request's jobs are left out. */
  readonly isBrief?: boolean | undefined
  /** Called before lines that name outputs, with the nodes that have them. */
  readonly onPlaces?: (places: BlobLocations) => void
}

/** A member and its present certificate. */
export interface Certified {
  readonly holder: string
  readonly certificate: Uint8Array<ArrayBuffer>
}

export interface Coordinator extends AsyncDisposable {
  /**
   * For users of this node: resolves when the request is durable here or at its owner. Gives the request as the API shows
   * it, where its owner has said so.
   */
  submit(request: RequestWire, by: Caller): Promise<string | undefined>
  /** For children: resolves when the owner has it. */
  handOver(request: RequestWire, from: Passed): Promise<Owner>
  /** Never throws: errors are answers. */
  answer(call: ApiCall): Promise<ApiAnswer>
  /** Lines of JSON, each an Event; the last one is its `end`. */
  events(request: string, by: Caller, from: Watching): AsyncIterable<string>
  /** For children: who has what. */
  locate(question: Question, asker: string, signal: AbortSignal): Promise<BlobLocations>
  /** For children: takes in what they have. Throws MESH0603 where no index is kept. */
  announce(announcement: Announcement, from: string, signal: AbortSignal): Promise<Announced>
  /** For children: stored results of these jobs, here or above. */
  results(keys: readonly Digest[], signal: AbortSignal): Promise<readonly SignedResult[]>
  /** For children: takes in results that they, or nodes below them, answered for. */
  offer(results: readonly SignedResult[], child: string): Promise<void>
  /** For nodes at and below this one: a token of the owner. Throws MESH0120 without one to ask. */
  token(holder: TokenHolder, from: Pick<Passed, 'via' | 'signal'>): Promise<string>
  /** For nodes at and below this one: another certificate, from the root. Throws what that says, and MESH0120. */
  certify(member: Certified, signal: AbortSignal): Promise<Uint8Array<ArrayBuffer>>
  /** Requests that the owner does not have yet. */
  readonly waiting: ReadonlyMap<string, RequestWire>
  parents(): readonly ParentStatus[]
  /** The peer that leads to a node that this one is not connected to: a child, else the parent. */
  hopTo(peerId: string): string | undefined
  /** What is wrong, for people. */
  problems(): string[]
  /** Takes a child in. */
  attach(link: PeerLink): LinkHandlers
  /** Begins to serve; called once all else is ready. */
  start(self: PeerRecord): void
  /** Once per heartbeat. */
  beat(): void
}

/** All calls of children but `below`, which is about the link itself. */
export type AnswerChild = (
  call: Exclude<ChildCall, { method: 'below' }>,
  from: Parameters<LinkHandlers['onCall']>[1],
) => ReturnType<LinkHandlers['onCall']>

export function answerChild(coordinator: Coordinator): AnswerChild {
  return (call, { signal, peerId }) => {
    switch (call.method) {
      case 'submit':
        return coordinator
          .handOver(call.request, { via: peerId, hops: nextHop(call.hops ?? 0), signal })
          .then((owner) => encodeObject(OwnerSchema, owner))
      case 'api': {
        const { verb, path, body, proof } = call
        return coordinator
          .answer({ verb, path, body, by: { proof, via: peerId }, hops: nextHop(call.hops) })
          .then((answer) => encodeObject(ApiAnswerSchema, answer))
      }
      case 'locate':
        return coordinator
          .locate(call, call.asker ?? peerId, signal)
          .then((located) => encodeObject(BlobLocationsSchema, located))
      case 'announce':
        return coordinator
          .announce(call, call.of ?? peerId, signal)
          .then((announced) => encodeObject(AnnouncedSchema, announced))
      case 'results':
        return coordinator
          .results(call.keys, signal)
          .then((results) => encodeObject(ResultsSchema, { results: [...results] }))
      case 'token':
        return coordinator
          .token(call, { via: peerId, signal })
          .then((token) => encodeObject(TokenSchema, { token }))
      case 'offer':
        return coordinator
          .offer(call.results, peerId)
          .then(() => encodeObject(DoneSchema, { ok: true, bytes: 0, message: '' }))
      case 'events':
        return encodeEvents((onPlaces) =>
          coordinator.events(
            call.request,
            { proof: call.proof, via: peerId },
            { via: peerId, hops: nextHop(call.hops), signal, isBrief: call.isBrief, onPlaces },
          ),
        )
      case 'certify':
        return coordinator
          .certify(call, signal)
          .then((certificate) => encodeObject(CertifiedSchema, { certificate }))
    }
  }
}

async function* encodeEvents(
  linesOf: (onPlaces: (places: BlobLocations) => void) => AsyncIterable<string>,
): AsyncIterable<Uint8Array<ArrayBuffer>> {
  let told: Pick<ApiAnswer, 'places'> = {}
  const lines = linesOf((places) => {
    told = { places }
  })
  for await (const body of lines) {
    const answer = encodeObject(ApiAnswerSchema, { status: 200, body, ...told })
    told = {}
    yield answer
  }
}

function nextHop(hops: number): number {
  if (hops < HOPS_MAX) return hops + 1
  throw new MeshError(
    'MESH0505',
    `a query went through ${HOPS_MAX} nodes without reaching a root: do two of them name each other as parents?`,
  )
}
