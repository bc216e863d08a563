/**
 * Uploads of big blobs from clients. When a connection breaks, the received bytes are kept for a while and the client
 * resumes where it stopped: the store reads one stream, however many requests deliver it.
 */
import { once } from 'node:events'
import { PassThrough, type Readable } from 'node:stream'
import { sleep, type Clock, type Timer } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { formatDuration } from '../../base/units.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import type { BlobRef, Digest } from '../../wire/digest.ts'

/** How many interrupted uploads wait for their clients; beyond that the one that was interrupted first is dropped. */
const WAITING_MAX = 16
const WAITING_MS = 3600_000
/**
 * A request that delivers no byte for this long, while another one asks where to resume, counts as abandoned by its
 * client.
 */
const QUIET_MS = 5_000

interface Upload {
  readonly ref: BlobRef
  /** The stream that the store reads. */
  readonly stream: PassThrough
  readonly stored: Promise<unknown>
  receivedBytes: number
  /** The request that delivers bytes now. */
  sender: Readable | undefined
  /** Ends the upload if its client does not come back. */
  timer: Timer | undefined
}

export class Uploads implements Disposable {
  readonly #clock: Clock
  readonly #store: Pick<BlobStore, 'put'>
  /** Uploads by digest; an upload that was interrupted later comes later. */
  readonly #uploads = new Map<Digest, Upload>()

  constructor({ clock, store }: { readonly clock: Clock; readonly store: Pick<BlobStore, 'put'> }) {
    this.#clock = clock
    this.#store = store
  }

  /** The offset at which a client should resume; 0 also while another client is sending the same blob. */
  async resumeAt({ digest, size }: BlobRef): Promise<number> {
    const upload = this.#uploads.get(digest)
    if (upload?.ref.size !== size) return 0
    if (upload.sender !== undefined) {
      const { receivedBytes, sender } = upload
      await sleep(this.#clock, QUIET_MS)
      if (upload.receivedBytes !== receivedBytes) return 0
      sender.destroy()
      this.#wait(upload)
    }
    return this.#uploads.get(digest)?.receivedBytes ?? 0
  }

  /**
   * Takes the bytes from `startBytes` on. Resolves when the whole blob is stored. Throws MESH0604 if the upload
   * continues at another offset, the errors of the store, and the error that ended `body` early.
   */
  async receive(ref: BlobRef, body: Readable, startBytes: number): Promise<void> {
    const known = this.#uploads.get(ref.digest)
    // Two clients may send the same blob from its beginning: the second one cannot be resumed.
    if (startBytes === 0 && known !== undefined) {
      await this.#store.put(body, ref)
      return
    }
    const upload = startBytes === 0 ? this.#begin(ref) : known
    if (upload?.receivedBytes !== startBytes || upload.sender !== undefined)
      throw new MeshError(
        'MESH0604',
        `the upload of ${ref.digest} goes on at byte ${upload?.receivedBytes ?? 0}, not ${startBytes}`,
      )
    upload.timer?.cancel()
    upload.sender = body
    try {
      await Promise.race([this.#pass(body, upload), upload.stored])
    } catch (error) {
      if (upload.sender === body) this.#wait(upload)
      throw error
    }
    await upload.stored
  }

  #begin(ref: BlobRef): Upload {
    const stream = new PassThrough()
    const stored = this.#store.put(stream, ref)
    const upload: Upload = {
      ref,
      stream,
      stored,
      receivedBytes: 0,
      sender: undefined,
      timer: undefined,
    }
    this.#uploads.set(ref.digest, upload)
    const forget = (): void => {
      upload.timer?.cancel()
      if (this.#uploads.get(ref.digest) === upload) this.#uploads.delete(ref.digest)
    }
    stored.then(forget, forget)
    // `stored` rejects with the reason why the store stopped reading.
    stream.on('error', () => undefined)
    return upload
  }

  async #pass(body: Readable, upload: Upload): Promise<void> {
    for await (const piece of body) {
      if (!(piece instanceof Uint8Array)) continue
      upload.receivedBytes += piece.byteLength
      if (!upload.stream.write(piece)) await once(upload.stream, 'drain')
    }
    if (upload.receivedBytes < upload.ref.size) throw new Error('the body ended early')
    upload.stream.end()
  }

  #wait(upload: Upload): void {
    const { digest } = upload.ref
    upload.sender = undefined
    if (this.#uploads.get(digest) !== upload) return
    this.#uploads.delete(digest)
    this.#uploads.set(digest, upload)
    upload.timer?.cancel()
    upload.timer = this.#clock.setTimer(WAITING_MS, () =>
      drop(upload, `its client did not come back within ${formatDuration(WAITING_MS)}`),
    )
    const waiting = [...this.#uploads.values()].filter(({ sender }) => sender === undefined)
    for (const one of waiting.slice(0, Math.max(0, waiting.length - WAITING_MAX)))
      drop(one, `more than ${WAITING_MAX} uploads wait for their clients`)
  }

  [Symbol.dispose](): void {
    for (const upload of this.#uploads.values()) drop(upload, 'the node is stopping')
  }
}

/** Ends the upload; the store then removes the bytes that it has received. */
function drop({ stream }: Upload, why: string): void {
  stream.destroy(new MeshError('MESH0108', `the upload was given up: ${why}`))
}
