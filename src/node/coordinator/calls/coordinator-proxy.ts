/**
 * A late-bound handle to this node's coordinator, for the components that the coordinator depends on and that therefore open
 * before it. Calls before `connect` fail with MESH0108.
 */
import { MeshError } from '../../../base/errors.ts'
import type { BlobAnnouncementAck, BlobAnnouncement } from '../../../wire/core/announcement.ts'
import type { TokenHolder } from '../../../wire/trust/access-token.ts'
import type {
  ApiResponse,
  BlobLocations,
  LocateBlobsRequest,
} from '../../../wire/work/work-messages.ts'
import type { HolderIndex } from '../../blobs/blob-index-client.ts'
import { problemResponse } from '../../process/problem.ts'
import type { CallerAuthenticator } from '../../trust/caller-authenticator.ts'
import type { Coordinator } from './coordinator.ts'
import { queryCoordinator } from './query-coordinator.ts'
import type { RenewalRequest } from '../../trust/peer-authorizer.ts'

/** Calls the coordinator with this node's identity. */
export class CoordinatorProxy implements HolderIndex {
  readonly #peerId: string
  readonly #authenticator: CallerAuthenticator
  #connected: Coordinator | undefined

  constructor(peerId: string, authenticator: CallerAuthenticator) {
    this.#peerId = peerId
    this.#authenticator = authenticator
  }

  connect(coordinator: Coordinator): void {
    this.#connected = coordinator
  }

  get #coordinator(): Coordinator {
    if (this.#connected === undefined) throw new MeshError('MESH0108', 'this node is starting')
    return this.#connected
  }

  async locate(question: LocateBlobsRequest, signal: AbortSignal): Promise<BlobLocations> {
    return this.#coordinator.locate(question, this.#peerId, signal)
  }
  async announce(
    announcement: BlobAnnouncement,
    signal: AbortSignal,
  ): Promise<BlobAnnouncementAck> {
    return this.#coordinator.announce(announcement, this.#peerId, signal)
  }
  async token(holder: TokenHolder, signal: AbortSignal): Promise<string> {
    return this.#coordinator.token(holder, { via: undefined, signal })
  }
  async certify(request: RenewalRequest, signal: AbortSignal): Promise<Uint8Array<ArrayBuffer>> {
    return this.#coordinator.certify(request, signal)
  }

  /** Sends a POST to the coordinator. Never throws: errors are returned as responses. */
  async order(path: string, body: string): Promise<ApiResponse> {
    try {
      const by = { principal: this.#authenticator.node }
      return await this.#coordinator.answer({ verb: 'POST', path, body, by, hops: 0 })
    } catch (error) {
      return problemResponse(error)
    }
  }

  /** Calls the coordinator and returns the JSON response. Throws on an error response. */
  async ask(path: string, body: string): Promise<unknown> {
    return queryCoordinator(this.#coordinator, { principal: this.#authenticator.node })(path, body)
  }
}
