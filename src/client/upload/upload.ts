/**
 * Uploads the user's files to the store: asks in batches which blobs the daemon lacks, then sends small blobs in
 * batches and big ones as streams.
 */
import { existsSync, realpathSync } from 'node:fs'
import { diskBytesOfAll } from '../../base/blocks.ts'
import { MeshError } from '../../base/errors.ts'
import { hashingSink, type IngestedBlob, type IngestSink } from '../../files/ingest.ts'
import { Digests } from '../../wire/api/api.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { blobOf, type Entry } from '../../wire/core/tree.ts'
import type { Client } from '../api/client.ts'
import { uploadBatches } from './upload-batch.ts'
import { uploadBlob } from './upload-blob.ts'
import { formatSize, plural } from '../../base/units.ts'

/** Blobs larger than this are streamed individually. */
const SMALL_BLOB_BYTES = 1024 * 1024
/** Maximum number of blobs per query for missing blobs. The API accepts 20,000. */
const QUESTION_BLOBS_MAX = 10_000
/** Maximum number of distinct blobs per submission, to bound memory use. */
const UPLOAD_BLOBS_MAX = 2_000_000
/** Uploads larger than this print a notice. */
const NOTICED_BYTES = 16 * 1024 * 1024
/** Uploads larger than this are checked for completeness, which costs a round trip. */
const RECHECKED_BYTES = 1024 * 1024

interface Candidate {
  readonly path: string
  readonly stat: { isSocket(): boolean }
}

/** Collects the blobs of everything that is ingested through `sink`, each once. */
export class Upload {
  readonly #blobs = new Map<Digest, IngestedBlob>()
  readonly sink: IngestSink = hashingSink((blob) => this.add(blob))
  readonly #sockets = new Set<string>()
  /** Real path of the output directory; undefined if it does not exist yet. */
  readonly #outputs: string | undefined
  #hasOutputs = false
  /** Is called for each blob that is added, also for a duplicate. */
  onAdded: ((blob: IngestedBlob) => void) | undefined

  constructor({ outputs }: { readonly outputs?: string } = {}) {
    if (outputs !== undefined && existsSync(outputs)) this.#outputs = realpathSync(outputs)
  }

  /**
   * Returns whether to exclude a source path. Excludes sockets, which running tools leave in source trees, and the
   * output directory, which would change the inputs on every run.
   */
  readonly leaveOut = ({ path, stat }: Candidate): boolean => {
    if (stat.isSocket()) this.#sockets.add(path)
    const isOutputs = path === this.#outputs
    if (isOutputs) this.#hasOutputs = true
    return isOutputs || stat.isSocket()
  }

  /** Notices about the paths that were excluded from the upload. */
  get leftOut(): readonly string[] {
    const [first, ...others] = this.#sockets
    const more = others.length === 0 ? '' : ` and ${others.length} more`
    return [
      ...(first === undefined ? [] : [`left out, since it is a socket: ${first}${more}`]),
      ...(this.#hasOutputs
        ? [`left out, since the outputs of this submission go there: ${this.#outputs}`]
        : []),
    ]
  }

  add(blob: IngestedBlob): void {
    if (this.#blobs.size >= UPLOAD_BLOBS_MAX)
      throw new MeshError(
        'MESH0211',
        `the inputs have more than ${UPLOAD_BLOBS_MAX} different files and directories`,
      )
    if (!this.#blobs.has(blob.ref.digest)) this.#blobs.set(blob.ref.digest, blob)
    this.onAdded?.(blob)
  }

  addBytes(digest: Digest, bytes: Uint8Array): void {
    this.add({
      ref: { digest, size: bytes.byteLength },
      async *open() {
        yield bytes
      },
    })
  }

  get blobs(): readonly IngestedBlob[] {
    return [...this.#blobs.values()]
  }

  find(digest: Digest): IngestedBlob | undefined {
    return this.#blobs.get(digest)
  }

  /** Uploads the blobs that the daemon lacks, with a notice if the upload is large. */
  async send(client: Client, onNotice: (text: string) => void = () => undefined): Promise<void> {
    const missing = (await Array.fromAsync(this.#missingAt(client)))
      .flat()
      .flatMap((digest) => this.#blobs.get(digest) ?? [])
    const sentBytes = missing.reduce((sum, { ref }) => sum + ref.size, 0)
    const room = diskBytesOfAll(missing.map(({ ref }) => ref))
    // Otherwise the blobs would evict the whole cache, and then each other.
    const isChecked = room > RECHECKED_BYTES && this.#blobs.size > 1
    if (isChecked) await this.#checkRoom(client, new Set(missing), room)
    if (sentBytes > NOTICED_BYTES)
      onNotice(
        `uploading ${formatSize(sentBytes)} in ${plural(missing.length, 'blob')} to the store`,
      )
    await uploadAll(client, missing)
    if (isChecked) await this.checkComplete(client)
  }

  /** The blobs that the store has must stay too, so the largest of them are named. */
  async #checkRoom(client: Client, missing: Set<IngestedBlob>, room: number): Promise<void> {
    const { blobs } = this
    const stored = blobs.flatMap((blob) => (missing.has(blob) ? [] : blob.ref))
    await client.call('POST /api/blobs/missing', Digests, {
      body: stored.toSorted((a, b) => b.size - a.size).slice(0, QUESTION_BLOBS_MAX),
      query: { room, total: diskBytesOfAll(blobs.map(({ ref }) => ref)) },
    })
  }

  async *#missingAt(client: Client): AsyncGenerator<readonly Digest[]> {
    const { blobs } = this
    for (let at = 0; at < blobs.length; at += QUESTION_BLOBS_MAX) {
      const asked = blobs.slice(at, at + QUESTION_BLOBS_MAX).map(({ ref }) => ref)
      yield await client.call('POST /api/blobs/missing', Digests, { body: asked })
    }
  }

  /** Throws MESH0503 if the store has evicted some of the blobs. */
  async checkComplete(client: Client): Promise<void> {
    const { length } = (await Array.fromAsync(this.#missingAt(client))).flat()
    if (length === 0) return
    const totalBytes = this.blobs.reduce((sum, { ref }) => sum + ref.size, 0)
    throw new MeshError(
      'MESH0503',
      `the store has no room for these ${formatSize(totalBytes)}: it evicted ${plural(length, 'blob')} of them during the upload`,
      { hints: ['see mesh du, and raise store.quota or free disk space'] },
    )
  }
}

/** Uploads the blobs without asking whether the daemon has them. */
export async function uploadAll(client: Client, blobs: readonly IngestedBlob[]): Promise<void> {
  const small: IngestedBlob[] = []
  for (const blob of blobs)
    if (blob.ref.size > SMALL_BLOB_BYTES) await uploadBlob(client, blob.ref, () => blob.open())
    else small.push(blob)
  await uploadBatches(client, small)
}

/**
 * Announces an entry so that other nodes can find it by CID; by default only large files are announced. The daemon
 * first finishes the eviction that the upload has caused.
 */
export async function announceEntry(client: Client, entry: Entry): Promise<void> {
  const root = blobOf(entry)
  if (root !== undefined) await client.call('POST /api/blobs/announce', Digests, { body: [root] })
}
