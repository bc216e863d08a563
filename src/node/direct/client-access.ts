/** Gives this node's clients the addresses of other nodes, and delegations for them. */
import type { Clock } from '../../base/clock.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import type { BlobAccess, NodeAccess, WorkerAccess } from '../../wire/api/node-access.ts'
import { decodeObject, encodeObject } from '../../wire/codec/cbor.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { Signer } from '../../wire/core/signature.ts'
import { DELEGATION_TTL_MS, signDelegation } from '../../wire/trust/delegation.ts'
import { PeerRecord } from '../../wire/trust/peer-record.ts'
import type { BlobTransfers } from '../blobs/blobs.ts'
import type { DataPlane } from '../blobs/data-plane.ts'
import type { Principal } from '../trust/caller-authenticator.ts'

interface Deps {
  readonly clock: Clock
  readonly signer: Signer
  readonly store: Pick<BlobStore, 'has'>
  readonly plane: Pick<DataPlane, 'find' | 'tokens'>
  readonly blobs: Pick<BlobTransfers, 'index'>
  readonly self: () => PeerRecord
  readonly isRevoked: (peerId: string) => boolean
}

export class ClientAccess {
  readonly #deps: Deps

  constructor(deps: Deps) {
    this.#deps = deps
  }

  /** Only a client on this machine gets a loopback address. Throws MESH0210 for a malformed record. */
  toWorker(
    worker: string,
    by: Principal,
    { isLocal }: { readonly isLocal: boolean },
  ): WorkerAccess {
    const record = decodeObject(PeerRecord, Buffer.from(worker, 'base64'), 'record of a worker')
    const access = this.#to(record, by)
    return {
      access: isLocal || access?.url.startsWith('https:') ? access : null,
      user: by.user,
      entry: Buffer.from(encodeObject(PeerRecord, this.#deps.self())).toString('base64'),
    }
  }

  /** Prefers store nodes, which probably have the client's next blob too. */
  async toBlobs(
    digests: readonly Digest[],
    by: Principal,
    signal: AbortSignal,
  ): Promise<BlobAccess> {
    const { store, blobs } = this.#deps
    const stored = await Promise.all(digests.map((digest) => store.has(digest)))
    // With a blob's real size, the lookup would make this node a member of its swarm.
    const refs = digests.filter((_, at) => !stored[at]).map((digest) => ({ digest, size: 0 }))
    const { peers, providers } = await blobs.index.locate({ refs, entries: [], failed: [] }, signal)
    const accesses = peers.map((peer) => this.#to(peer, by))
    const places = new Map(providers)
    return digests.map((digest) => {
      const holders = places.get(digest)?.flatMap((at) => accesses[at] ?? []) ?? []
      return holders.find(({ isStore }) => isStore) ?? holders[0] ?? null
    })
  }

  #to(record: PeerRecord, { user, holder }: Principal): NodeAccess | null {
    const { clock, signer, plane, isRevoked } = this.#deps
    const peer = plane.find(record)
    const token = plane.tokens.held
    if (!peer?.http || !peer.tls || token === undefined || isRevoked(peer.peerId)) return null
    const terms = {
      audience: peer.peerId,
      user,
      member: holder ?? signer.peerId,
      notAfterWallMs: clock.wallMs() + DELEGATION_TTL_MS,
    }
    return {
      peerId: peer.peerId,
      seq: peer.proof?.seq ?? 0,
      url: peer.http,
      certificate: peer.tls,
      isStore: peer.roles.includes('store'),
      token,
      delegation: signDelegation(terms, signer),
    }
  }
}
