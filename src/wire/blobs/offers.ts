/** The channel on which a client offers blobs to its node, and the node asks for those that somebody reads. */
import * as z from 'zod'
import { DigestBytes } from '../core/digest.ts'

export const OFFER_DIGESTS_MAX = 100_000
export const OFFER_CHANNEL = { remotePeer: '', frameBytesMax: 4 * 1024 * 1024 }

const id = z.int().min(0)
const digests = z.array(DigestBytes).max(OFFER_DIGESTS_MAX)

export const OfferMessage = z.discriminatedUnion('type', [
  z.object({ type: z.literal('offer'), digests, replacesEarlier: z.boolean() }),
  /** The client has uploaded what it still has of a `Want`. */
  z.object({ type: z.literal('done'), id }),
])
export type OfferMessage = z.infer<typeof OfferMessage>

export const Want = z.object({ id, digests })
