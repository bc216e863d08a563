/**
 * The interface of the coordinator, the node that schedules and journals requests: this node if it has no parent,
 * otherwise a node up the tree. The rest of the daemon does not know which.
 */
import { BlobAnnouncementAck, type BlobAnnouncement } from '../../../wire/core/announcement.ts'
import type { Digest } from '../../../wire/core/digest.ts'
import type { RequestWire } from '../../../wire/work/journal-records.ts'
import type { SignedResult } from '../../../wire/jobs/result.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import {
  ApiResponse,
  CertifyResponse,
  CallStatus,
  BlobLocations,
  SubmitResponse,
  CachedResultsResponse,
  AccessTokenResponse,
  type LocateBlobsRequest,
} from '../../../wire/work/work-messages.ts'
import { MeshError } from '../../../base/errors.ts'
import type { TokenHolder } from '../../../wire/trust/access-token.ts'
import { encodeObject } from '../../../wire/codec/cbor.ts'
import type { LinkHandlers, PeerLink } from '../../links/peer-link.ts'
import type { ParentStatus } from '../../links/parents.ts'
import type { ChildCall } from '../../trust/link-rules.ts'
import type { Caller } from '../../trust/caller-authenticator.ts'
import type { RenewalRequest } from '../../trust/peer-authorizer.ts'
import { parseSignedSubmission } from '../../../wire/work/signed-submission.ts'

/** Maximum hops of a call up the tree. Exceeding it indicates a cycle of parents. */
const HOPS_MAX = 16

export interface ApiCall {
  readonly verb: 'GET' | 'POST'
  /** Path and query, such as `/api/jobs?request=r-…`. */
  readonly path: string
  readonly body: string
  readonly by: Caller
  /** Number of nodes that have forwarded the call. */
  readonly hops: number
}

/** The origin and cancellation signal of a forwarded call. */
export interface ForwardedCallContext {
  /** Peer id of the child that sent the call; undefined for local calls. */
  readonly via: string | undefined
  /** Number of nodes that have forwarded the call. */
  readonly hops: number
  readonly signal: AbortSignal
}

export interface EventStreamOptions extends ForwardedCallContext {
  /** Whether to omit job events. */
  readonly isBrief?: boolean | undefined
  /** Receives the locations of outputs, before the events that refer to those outputs. */
  readonly onPlaces?: (places: BlobLocations) => void
}

export interface Coordinator extends AsyncDisposable {
  /**
   * Submits a local user's request, and resolves once it is durable here or at the coordinator. Returns the request's
   * API view if the coordinator sent one.
   */
  submit(request: RequestWire, by: Caller): Promise<string | undefined>
  /** Submits a request forwarded by a child. Resolves once the coordinator has accepted it. */
  handOver(request: RequestWire, from: ForwardedCallContext): Promise<SubmitResponse>
  /** Handles an API call. Never throws: errors are returned as responses. */
  answer(call: ApiCall): Promise<ApiResponse>
  /** Streams the request's events as JSON lines, finishing with the `end` event. */
  events(request: string, by: Caller, from: EventStreamOptions): AsyncIterable<string>
  locate(question: LocateBlobsRequest, asker: string, signal: AbortSignal): Promise<BlobLocations>
  /** Records the blobs that a child announces. Throws MESH0603 if this node has no blob index. */
  announce(
    announcement: BlobAnnouncement,
    from: string,
    signal: AbortSignal,
  ): Promise<BlobAnnouncementAck>
  /** Looks up job keys in the action caches of this node and its ancestors. */
  results(keys: readonly Digest[], signal: AbortSignal): Promise<readonly SignedResult[]>
  /** Imports results coordinated by a child or its descendants. */
  offer(results: readonly SignedResult[], child: string): Promise<void>
  /** Gets a coordinator's token for this node or a descendant. Throws MESH0120 if no coordinator is reachable. */
  token(holder: TokenHolder, from: Pick<ForwardedCallContext, 'via' | 'signal'>): Promise<string>
  /** Has the root renew the certificate of this node or a descendant. Throws the root's error, or MESH0120. */
  certify(member: RenewalRequest, signal: AbortSignal): Promise<Uint8Array<ArrayBuffer>>
  /** Requests not yet delivered to the coordinator. */
  readonly waiting: ReadonlyMap<string, RequestWire>
  parents(): readonly ParentStatus[]
  /** Since when no parent has been connected. Undefined for a root, and while one is. */
  readonly parentLostAtMs?: number | undefined
  /** Returns the next hop towards a node that is not directly connected: a child, or else the parent. */
  hopTo(peerId: string): string | undefined
  problems(): string[]
  attach(link: PeerLink): LinkHandlers
  /** Starts serving. Called once the rest of the daemon is ready. */
  start(self: PeerRecord): void
  /** Runs periodic work, once per heartbeat. */
  beat(): void
}

/** Handles every RPC from a child except `below` (its list of descendants), which the link handles. */
export type ChildCallHandler = (
  call: Exclude<ChildCall, { method: 'below' }>,
  from: Parameters<LinkHandlers['onCall']>[1],
) => ReturnType<LinkHandlers['onCall']>

export function childCallHandler(coordinator: Coordinator): ChildCallHandler {
  return (call, { signal, peerId }) => {
    switch (call.method) {
      case 'submitSigned': {
        const request = parseSignedSubmission(call.submission)
        return coordinator
          .handOver(request, { via: peerId, hops: nextHop(call.hops), signal })
          .then((owner) => encodeObject(SubmitResponse, owner))
      }
      case 'api': {
        const { verb, path, body, proof } = call
        return coordinator
          .answer({ verb, path, body, by: { proof, via: peerId }, hops: nextHop(call.hops) })
          .then((answer) => encodeObject(ApiResponse, answer))
      }
      case 'locate':
        return coordinator
          .locate(call, call.asker ?? peerId, signal)
          .then((located) => encodeObject(BlobLocations, located))
      case 'announce':
        return coordinator
          .announce(call, call.of ?? peerId, signal)
          .then((announced) => encodeObject(BlobAnnouncementAck, announced))
      case 'results':
        return coordinator
          .results(call.keys, signal)
          .then((results) => encodeObject(CachedResultsResponse, { results: [...results] }))
      case 'token':
        return coordinator
          .token(call, { via: peerId, signal })
          .then((token) => encodeObject(AccessTokenResponse, { token }))
      case 'offer':
        return coordinator
          .offer(call.results, peerId)
          .then(() => encodeObject(CallStatus, { ok: true, bytes: 0, message: '' }))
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
          .then((certificate) => encodeObject(CertifyResponse, { certificate }))
    }
  }
}

async function* encodeEvents(
  linesOf: (onPlaces: (places: BlobLocations) => void) => AsyncIterable<string>,
): AsyncIterable<Uint8Array<ArrayBuffer>> {
  let told: Pick<ApiResponse, 'places'> = {}
  const lines = linesOf((places) => {
    told = { places }
  })
  for await (const body of lines) {
    const answer = encodeObject(ApiResponse, { status: 200, body, ...told })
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
