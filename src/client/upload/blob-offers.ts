/** The client's end of the channel on which it offers blobs to its node. It reconnects while it has blobs to offer. */
import { hasCode, MeshError } from '../../base/errors.ts'
import { OFFER_CHANNEL, OFFER_DIGESTS_MAX, OfferMessage, Want } from '../../wire/blobs/offers.ts'
import { decodeObject, encodeObject } from '../../wire/codec/cbor.ts'
import type { FrameChannel } from '../../wire/codec/frame-channel.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { Client } from '../api/client.ts'
import { pathOf } from '../../wire/routes/route-path.ts'

const RECONNECT_MS = 200

interface Supplier {
  /** All blobs that are on offer now. */
  readonly current: () => Iterable<Digest>
  /** Uploads those of the blobs that are still on offer. Never rejects. */
  readonly upload: (digests: readonly Digest[]) => Promise<unknown>
}

export class BlobOffers implements Disposable {
  readonly #client: Client
  readonly #supplier: Supplier
  readonly #lifetime = new AbortController()
  /** Resolves to undefined if the node takes no offers. */
  #channel: Promise<FrameChannel | undefined> | undefined
  #offered = new Set<Digest>()

  constructor(client: Client, supplier: Supplier) {
    this.#client = client
    this.#supplier = supplier
  }

  /** Offers blobs that `current` has gained. Returns false if they must be uploaded. Throws if the node is offline. */
  async add(digests: readonly Digest[]): Promise<boolean> {
    const channel = await (this.#channel ??= this.#open())
    if (channel === undefined) return false
    const news = digests.filter((digest) => !this.#offered.has(digest))
    if (this.#offered.size + news.length > OFFER_DIGESTS_MAX) return this.#offerAll(channel)
    for (const digest of news) this.#offered.add(digest)
    if (news.length > 0) send(channel, { type: 'offer', digests: news, replacesEarlier: false })
    return true
  }

  #offerAll(channel: FrameChannel): boolean {
    const all = new Set(this.#supplier.current())
    const digests = [...all.values().take(OFFER_DIGESTS_MAX)]
    this.#offered = new Set(digests)
    send(channel, { type: 'offer', digests, replacesEarlier: true })
    return digests.length === all.size
  }

  async #open(): Promise<FrameChannel | undefined> {
    try {
      const channel = await this.#client.channel(
        pathOf('POST /api/blobs/offers'),
        OFFER_CHANNEL,
        this.#lifetime.signal,
      )
      this.#offerAll(channel)
      void this.#answer(channel)
        .catch(() => undefined)
        .then(() => {
          channel.close()
          this.#reconnectLater()
        })
      return channel
    } catch (error) {
      // An upload meets a refusal again, and reports it.
      if (error instanceof MeshError && !hasCode(error, 'MESH0101', 'MESH0108', 'MESH0120'))
        return undefined
      this.#reconnectLater()
      throw error
    }
  }

  async #answer(channel: FrameChannel): Promise<void> {
    for (let frame = await channel.receive(); frame; frame = await channel.receive()) {
      const { id, digests } = decodeObject(Want, frame, 'request for offered blobs')
      void this.#supplier.upload(digests).then(() => send(channel, { type: 'done', id }))
    }
  }

  #reconnectLater(): void {
    this.#channel = undefined
    this.#client.context.clock.setTimer(RECONNECT_MS, () => {
      const [first] = this.#supplier.current()
      if (first !== undefined && !this.#lifetime.signal.aborted) this.add([]).catch(() => undefined)
    })
  }

  [Symbol.dispose](): void {
    this.#lifetime.abort(new Error('the build has ended'))
  }
}

function send(channel: FrameChannel, message: OfferMessage): void {
  channel.send(encodeObject(OfferMessage, message)).catch(() => channel.close())
}
