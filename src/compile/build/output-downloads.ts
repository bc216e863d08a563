/** Downloads the outputs of one build straight from a node that has them, or else through the client's node. */
import { BoundedMap } from '../../base/bounded-map.ts'
import type { Client } from '../../client/api/client.ts'
import { NodePort, withProgress, type TransferOptions } from '../../client/remote/node-port.ts'
import { verifyBlobStream } from '../../files/verify-blob-stream.ts'
import { batched } from '../../io/async/batcher.ts'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import { BlobAccess, LOCATED_BLOBS_MAX, type NodeAccess } from '../../wire/api/node-access.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import { DELEGATION_TTL_MS } from '../../wire/trust/delegation.ts'

const OUTPUT_BYTES_MAX = 2 * 1024 ** 3 - 1
const BUILT_MAX = 4_096

export class OutputDownloads {
  readonly #client: Client
  readonly #isDirect: boolean
  /** The workers of recent direct jobs, whose outputs the blob index learns a second later. */
  readonly #builders = new BoundedMap<Digest, () => Promise<NodeAccess | null>>(BUILT_MAX)
  /** The store node that had the last output. It is asked for the next one without a lookup. */
  #keeper: { readonly access: NodeAccess; readonly untilWallMs: number } | undefined
  readonly #locate = batched(LOCATED_BLOBS_MAX, (digests: readonly Digest[]) =>
    this.#client.call('POST /api/blobs/access', BlobAccess, { body: digests }).catch(() => []),
  )

  /** Only a resident process with a local node bypasses it for hits. Other clients would gain less than a TLS handshake costs. */
  constructor(client: Client, { isResident }: { readonly isResident: boolean }) {
    this.#client = client
    this.#isDirect = isResident && client.isHere
  }

  builtBy(digest: Digest, access: () => Promise<NodeAccess | null>): void {
    this.#builders.setNewest(digest, access)
  }

  /** Returns the verified bytes. Throws MESH0501 if no node has them. */
  async get(ref: BlobRef, options: TransferOptions): Promise<Uint8Array> {
    const bytes = ref.size > OUTPUT_BYTES_MAX ? undefined : await this.#fromHolder(ref, options)
    if (bytes !== undefined) return bytes
    const pieces = withProgress(this.#client.blob(ref, options.signal), options)
    return await collectBytes(verifyBlobStream(pieces, ref), OUTPUT_BYTES_MAX)
  }

  async #fromHolder(ref: BlobRef, options: TransferOptions): Promise<Uint8Array | undefined> {
    const { clock } = this.#client.context
    const from = async (access: NodeAccess | null | undefined): Promise<Uint8Array | undefined> =>
      access ? await new NodePort(clock, access).download(ref, options) : undefined
    const builder = this.#builders.get(ref.digest)
    if (builder !== undefined) return await from(await builder())
    if (!this.#isDirect) return undefined
    if (this.#keeper !== undefined && clock.wallMs() < this.#keeper.untilWallMs) {
      const bytes = await from(this.#keeper.access)
      if (bytes !== undefined) return bytes
    }
    const untilWallMs = clock.wallMs() + DELEGATION_TTL_MS
    const access = await this.#locate(ref.digest)
    this.#keeper = access?.isStore ? { access, untilWallMs } : undefined
    return await from(access)
  }
}
