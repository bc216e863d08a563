/** Asks the store nodes that stay which data they lack, and copies that data to them. One instance serves one pass. */
import { hasCode, messageOf } from '../../base/errors.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { retainedToBlobEntry } from '../../store/incomplete-entries.ts'
import { decodeObject, encodeObject, parseWith } from '../../wire/codec/cbor.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import {
  HandOverOfferResponse,
  HandOverOffer,
  OFFERED_BLOBS_MAX,
  EncodedHandOverResponse,
  type HandOverOfferRequest,
  type Successor,
} from '../../wire/caches/hand-over.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import { blobOf } from '../../wire/core/tree.ts'
import { uploadCopier } from '../blobs/copy-routes.ts'
import type { HandOverReceiverDeps } from './offer-receiver.ts'

export interface SuccessorsDeps extends Pick<
  HandOverReceiverDeps,
  'store' | 'blobs' | 'replicator'
> {
  readonly self: () => PeerRecord
  /** Sends an API request to the root as this node. */
  readonly ask: (path: string, body: string) => Promise<unknown>
}

export interface HandOverPassOptions {
  /** Whether to copy data; false for a read-only check. */
  readonly copies: boolean
  readonly signal: AbortSignal
}

export class Successors {
  /** The last error of each node, by node name. */
  readonly problems = new Map<string, string>()
  copiedBlobs = 0
  readonly #deps: SuccessorsDeps
  readonly #options: HandOverPassOptions
  readonly #failed = new Set<Successor>()
  /** Successors that lack the hand-over protocol, or whose relay does. Only a successful upload confirms their copies. */
  readonly #old = new Set<Successor>()
  readonly #takesNoUploads = new Set<Successor>()

  constructor(deps: SuccessorsDeps, options: HandOverPassOptions) {
    this.#deps = deps
    this.#options = options
  }

  /** Offers data to a successor through the root. Returns the data that the successor lacks, or undefined on failure. */
  async offer(to: Successor, offer: HandOverOffer): Promise<HandOverOfferResponse | undefined> {
    const { ask, self } = this.#deps
    const { signal } = this.#options
    if (signal.aborted || this.#failed.has(to) || this.#old.has(to)) return undefined
    const order: HandOverOfferRequest = {
      node: self().peerId,
      to: to.record.peerId,
      offer: Buffer.from(encodeObject(HandOverOffer, offer)).toString('base64'),
    }
    try {
      const answer = await raceWithAbort(ask('/api/hand-over-offer', JSON.stringify(order)), signal)
      const { packed } = parseWith(EncodedHandOverResponse, answer, 'answer to an offer')
      const lacking = decodeObject(
        HandOverOfferResponse,
        Buffer.from(packed, 'base64'),
        'answer to an offer',
      )
      if (lacking.problem !== undefined) this.problems.set(to.record.name, lacking.problem)
      return lacking
    } catch (error) {
      if (hasCode(error, 'MESH0601', 'MESH0604')) this.#old.add(to)
      else if (!hasCode(error, 'MESH0603', 'MESH0211')) this.#failed.add(to)
      const problem = hasCode(error, 'MESH0601')
        ? 'the root is too old to ask it'
        : messageOf(error)
      if (!signal.aborted) this.problems.set(to.record.name, problem)
      return undefined
    }
  }

  /** Offers the blobs to the successors, and returns the blobs that no successor has afterwards. */
  async place(
    refs: readonly BlobRef[],
    nodes: readonly Successor[],
    { countsBucket }: Pick<HandOverOffer, 'countsBucket'>,
  ): Promise<BlobRef[]> {
    const left: BlobRef[] = []
    for (let at = 0; at < refs.length; at += OFFERED_BLOBS_MAX) {
      let blobs = refs.slice(at, at + OFFERED_BLOBS_MAX)
      for (const to of nodes) blobs = await this.#lacking(to, blobs, { takes: false, countsBucket })
      if (this.#options.copies) for (const to of nodes) blobs = await this.#copy(to, blobs)
      // Skip blobs that were evicted or found damaged in the meantime.
      left.push(...blobs.filter(({ digest }) => this.#deps.store.isListed(digest)))
    }
    return left
  }

  async #lacking(
    to: Successor,
    refs: BlobRef[],
    how: Pick<HandOverOffer, 'takes' | 'countsBucket'>,
  ): Promise<BlobRef[]> {
    let blobs = refs
    while (blobs.length > 0) {
      const answer = await this.offer(to, { ...how, blobs })
      if (answer === undefined) break
      const lacking = new Set(answer.blobs)
      blobs = blobs.filter(({ digest }) => lacking.has(digest))
      if (!answer.isBusy) break
    }
    return blobs
  }

  /** Uploads the blobs. The successor then confirms them, and downloads those that did not arrive. */
  async #copy(to: Successor, refs: BlobRef[]): Promise<BlobRef[]> {
    const { signal } = this.#options
    if (refs.length === 0 || signal.aborted || this.#failed.has(to)) return refs
    const unsent = this.#takesNoUploads.has(to) ? refs : await this.#upload(to, refs)
    if (this.#old.has(to)) return unsent
    const left = await this.#lacking(to, refs, { takes: true })
    if (left.length < unsent.length) this.#takesNoUploads.add(to)
    this.copiedBlobs += refs.length - left.length
    return left
  }

  async #upload({ record }: Successor, refs: readonly BlobRef[]): Promise<BlobRef[]> {
    const entries = refs.map((ref) => retainedToBlobEntry({ ...ref, kind: 'file' }))
    const route = uploadCopier(this.#deps, async () => [record])
    const missing = await this.#deps.replicator.copy(
      { reason: 'hand-over', entries, route },
      this.#options.signal,
    )
    if (missing[0] !== undefined) this.problems.set(record.name, missing[0].problem)
    return missing.flatMap(({ entry }) => blobOf(entry) ?? [])
  }
}
