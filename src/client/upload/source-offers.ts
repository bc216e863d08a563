/** Keeps the sources of a request on offer while the client follows it, so that the node can replace lost or damaged ones. */
import type { Client } from '../api/client.ts'
import { BlobOffers } from './blob-offers.ts'
import { uploadAll, type Upload } from './upload.ts'

/** All clients of a node share one limit for offers, and compiles depend on theirs. */
const SOURCE_OFFERS_MAX = 25_000

/** Errors are ignored, since the job then reports its missing input. */
export function offerSources(client: Client, upload: Upload): Disposable {
  const digests = upload.blobs.slice(0, SOURCE_OFFERS_MAX).map(({ ref }) => ref.digest)
  const offers = new BlobOffers(client, {
    current: () => digests,
    upload: (wanted) =>
      uploadAll(
        client,
        wanted.flatMap((digest) => upload.find(digest) ?? []),
      ).catch(() => undefined),
  })
  if (digests.length > 0) offers.add([]).catch(() => undefined)
  return offers
}
