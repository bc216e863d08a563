/** Asks the store nodes that stay which data they lack, and copies that data to them. One instance serves one pass. */
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { retainedToBlobEntry, type BlobEntry } from '../../store/incomplete-entries.ts'
import { decodeObject, encodeObject } from '../../wire/codec/cbor.ts'
import type { CopyProof } from '../../wire/blobs/copies.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import {
  HandOverOfferResponse,
  HandOverOffer,
  OFFERED_BLOBS_MAX,
  EncodedHandOverResponse,
  type HandOverOfferRequest,
  type Successor,
} from '../../wire/caches/hand-over.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import type { BlobTransfers } from '../blobs/blobs.ts'
import { uploadCopier } from '../blobs/copy-routes.ts'
import { transferTimeoutMs } from '../blobs/transfer-limit.ts'
import { copyUntilConfirmed, findUnconfirmed, type CopyHolder } from '../blobs/verified-copies.ts'
import type { HandOverReceiverDeps } from './hand-over-receiver.ts'
import { callRoute, type AskJson } from '../../wire/routes/route-call.ts'

/** How long a successor may answer that it is busy with one offer, plus the time to transfer its blobs. */
const BUSY_MS = 600_000

export interface SuccessorsDeps extends Pick<
  HandOverReceiverDeps,
  'clock' | 'store' | 'replicator'
> {
  readonly blobs: Pick<BlobTransfers, 'push'>
  readonly self: () => PeerRecord
  /** Sends an API request to the root as this node. */
  readonly ask: AskJson
}

/** The time of the last use is known if the blob was found by a scan of the store. */
export type OfferedBlob = BlobRef & { readonly usedAtWallMs?: number }

export interface HandOverPassOptions {
  /** Whether the pass belongs to a stop, which has a deadline, and not to a check. */
  readonly isStop?: boolean
  /** Whether the root was not reached, so that no successor is known. */
  readonly lacksRoot?: boolean
  /** Whether to leave out the old blobs that nothing needs. Such a pass cannot show that the node is safe to remove. */
  readonly skipsOldBlobs?: boolean
  /** Whether to copy data; false for a read-only check. */
  readonly copies: boolean
  readonly proof: () => CopyProof
  /** Returns whether the previous pass has offered the blob. */
  readonly offered?: ((blob: OfferedBlob) => boolean) | undefined
  /** Gets the number of blobs that this pass has dealt with so far. */
  readonly onProgress?: (blobCount: number, proof: CopyProof) => void
  readonly signal: AbortSignal
}

export class Successors {
  /** The last error of each node, by node name. */
  readonly problems = new Map<string, string>()
  copiedBlobs = 0
  /** Whether a blob of the previous pass had to be copied. Its successor may be evicting one copy to take the next. */
  hasCopiedAgain = false
  readonly #deps: SuccessorsDeps
  readonly #options: HandOverPassOptions
  readonly #failed = new Set<Successor>()
  readonly #takesNoUploads = new Set<Successor>()

  constructor(deps: SuccessorsDeps, options: HandOverPassOptions) {
    this.#deps = deps
    this.#options = options
  }

  /** Offers data to a successor through the root. Returns the data that the successor lacks, or undefined on failure. */
  async offer(to: Successor, offer: HandOverOffer): Promise<HandOverOfferResponse | undefined> {
    const { clock } = this.#deps
    const { signal } = this.#options
    if (signal.aborted || this.#failed.has(to)) return undefined
    const limitMs = transferTimeoutMs(BUSY_MS, (offer.blobs ?? []).map(fileOf))
    const endMs = clock.nowMs() + limitMs
    try {
      let lacking = await this.#send(to, offer)
      for (; lacking.isBusy; lacking = await this.#send(to, offer))
        if (clock.nowMs() >= endMs)
          throw new MeshError(
            'MESH0505',
            `it was busy with one offer for ${Math.floor(limitMs / 60_000)} min`,
          )
      if (lacking.problem !== undefined) this.problems.set(to.record.name, lacking.problem)
      return lacking
    } catch (error) {
      if (!hasCode(error, 'MESH0601', 'MESH0603', 'MESH0604', 'MESH0211')) this.#failed.add(to)
      if (!signal.aborted) this.problems.set(to.record.name, messageOf(error))
      return undefined
    }
  }

  async #send(to: Successor, offer: HandOverOffer): Promise<HandOverOfferResponse> {
    const { ask, self } = this.#deps
    const { proof, signal } = this.#options
    const order: HandOverOfferRequest = {
      node: self().peerId,
      to: to.record.peerId,
      offer: Buffer.from(encodeObject(HandOverOffer, { ...offer, proof: proof() })).toString(
        'base64',
      ),
    }
    const { packed } = await raceWithAbort(
      callRoute(ask, 'POST /api/hand-over-offer', EncodedHandOverResponse, { body: order }),
      signal,
    )
    return decodeObject(HandOverOfferResponse, Buffer.from(packed, 'base64'), 'answer to an offer')
  }

  /** Offers the blobs to the successors, and returns the blobs that no successor confirms afterwards. */
  async place(
    refs: readonly OfferedBlob[],
    nodes: readonly Successor[],
    { countsBucket }: { readonly countsBucket: boolean },
  ): Promise<BlobRef[]> {
    const left: BlobRef[] = []
    for (let at = 0; at < refs.length; at += OFFERED_BLOBS_MAX) {
      const holders = nodes.map((to) => this.#holderOf(to, countsBucket))
      let blobs = await findUnconfirmed(refs.slice(at, at + OFFERED_BLOBS_MAX), holders)
      if (this.#options.copies) blobs = await copyUntilConfirmed(blobs, holders)
      // Skip blobs that were evicted or found damaged in the meantime.
      left.push(...blobs.filter(({ digest }) => this.#deps.store.isListed(digest)))
    }
    return left
  }

  /** The successor as the holder of one batch. After `receive`, it downloads the blobs that the upload did not bring. */
  #holderOf(to: Successor, countsBucket: boolean): CopyHolder<OfferedBlob> {
    const { proof, offered } = this.#options
    let takes = false
    let uploaded = new Set<Digest>()
    let lacked = new Set<Digest>()
    return {
      receive: async (refs) => {
        takes = true
        uploaded = new Set(await this.#upload(to, refs))
      },
      confirm: async (refs) => {
        const blobs = refs.map(({ digest, size }) => ({ digest, size }))
        const offer = { takes, blobs, countsBucket: countsBucket && !takes }
        const answer = await this.offer(to, offer)
        if (answer === undefined) return []
        const lacking = new Set(answer.blobs)
        const listed = new Set(refs.map(({ digest }) => digest)).difference(lacking)
        const copied = listed.intersection(lacked)
        lacked = lacking
        this.copiedBlobs += copied.size
        this.hasCopiedAgain ||= refs.some(
          (ref) => copied.has(ref.digest) && offered?.(ref) === true,
        )
        if (!copied.isSubsetOf(uploaded)) this.#takesNoUploads.add(to)
        return answer.isVerified === true || proof().isIndexOnly === true ? [...listed] : []
      },
    }
  }

  /** Returns the digests of the blobs that the successor has accepted. */
  async #upload(to: Successor, refs: readonly BlobRef[]): Promise<Digest[]> {
    const { signal } = this.#options
    if (signal.aborted || this.#failed.has(to) || this.#takesNoUploads.has(to)) return []
    const entries = refs.map(fileOf)
    const route = uploadCopier(this.#deps, async () => [to.record])
    const missing = await this.#deps.replicator.copy(
      { reason: 'hand-over', entries, route },
      signal,
    )
    if (missing[0] !== undefined) this.problems.set(to.record.name, missing[0].problem)
    const failed = new Set(missing.map(({ entry }) => entry))
    return entries.flatMap((entry) => (failed.has(entry) ? [] : entry.digest))
  }
}

const fileOf = ({ digest, size }: BlobRef): BlobEntry =>
  retainedToBlobEntry({ digest, size, kind: 'file' })
