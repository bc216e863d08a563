/**
 * Uploads of big blobs from clients. When a connection breaks, the received bytes are kept for a while and the client
 * resumes where it stopped: the store reads one stream, however many requests deliver it.
 */
import { PassThrough, Readable } from 'node:stream'
import type { Clock, Timer } from '../base/clock.ts'
import { MeshError } from '../base/errors.ts'
import { formatDuration } from '../base/units.ts'
import { ConditionVariable } from '../io/async/condition-variable.ts'
import { drained } from '../io/async/drained.ts'
import type { BlobStore } from './blob-store.ts'
import type { BlobRef } from '../wire/core/digest.ts'

/** Maximum number of interrupted uploads kept for resuming; the oldest is dropped. */
const WAITING_MAX = 64
const WAITING_MS = 3600_000
/** An upload counts as abandoned if it sends nothing for this long while another request asks where to resume it. */
const QUIET_MS = 5_000

type Body = AsyncIterable<Uint8Array>

interface Target {
  /** The upload's id: the blob's digest if any client may resume the upload. */
  readonly id: string
  readonly ref: BlobRef
  readonly store: Pick<BlobStore, 'put'>
}

interface Upload extends Target {
  /** The stream that the store reads. */
  readonly stream: PassThrough
  readonly stored: Promise<unknown>
  receivedBytes: number
  /** The body of the request that is currently sending the blob's bytes. */
  sender: Body | undefined
  /** Ends the upload if its client does not come back. */
  timer: Timer | undefined
}

export class Uploads implements Disposable {
  readonly #clock: Clock
  readonly #store: Pick<BlobStore, 'put'>
  /** Uploads by id, in order of interruption. */
  readonly #uploads = new Map<string, Upload>()
  readonly #senderLeft: ConditionVariable

  constructor({ clock, store }: { readonly clock: Clock; readonly store: Pick<BlobStore, 'put'> }) {
    this.#clock = clock
    this.#store = store
    this.#senderLeft = new ConditionVariable(clock)
  }

  /** Returns the offset at which to resume; 0 if another client keeps sending the same blob, or has finished it. */
  async resumeAt({ digest, size }: BlobRef): Promise<number> {
    const upload = this.#uploads.get(digest)
    if (upload?.ref.size !== size) return 0
    const { receivedBytes, sender } = upload
    const hasLeft = (): boolean => upload.sender === undefined
    if (!(await this.#senderLeft.until(hasLeft, QUIET_MS))) {
      if (upload.receivedBytes !== receivedBytes) return 0
      if (sender instanceof Readable) sender.destroy()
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
    if (known !== undefined && (known.sender !== undefined || known.receivedBytes !== startBytes))
      throw wrongOffset(ref, known, startBytes)
    await this.receiveNamed({ id: ref.digest, ref, store: this.#store }, body, startBytes)
  }

  /** Returns the bytes received for an unfinished upload, or 0 if there is none. */
  async receivedOf(id: string): Promise<number> {
    const upload = this.#uploads.get(id)
    if (upload === undefined || upload.receivedBytes < upload.ref.size)
      return upload?.receivedBytes ?? 0
    // All bytes have arrived. Finish storing the blob instead of returning its size, which a client would read as success.
    upload.stream.end()
    await Promise.allSettled([upload.stored])
    return 0
  }

  /** Receives an upload that belongs to one client. The request replaces an earlier one, and may repeat its bytes. */
  async receiveNamed(target: Target, body: Body, startBytes: number): Promise<void> {
    const { id, ref } = target
    const upload = this.#uploads.get(id) ?? (startBytes === 0 ? this.#begin(target) : undefined)
    if (upload === undefined || startBytes < 0 || startBytes > upload.receivedBytes)
      throw wrongOffset(ref, upload, startBytes)
    upload.timer?.cancel()
    upload.sender = body
    try {
      await Promise.race([this.#pass(body, upload, startBytes), upload.stored])
    } catch (error) {
      if (upload.sender === body) this.#wait(upload)
      throw error
    }
    await upload.stored
  }

  #begin(target: Target): Upload {
    const { id, ref, store } = target
    const stream = new PassThrough()
    const stored = store.put(stream, ref)
    const upload: Upload = {
      ...target,
      stream,
      stored,
      receivedBytes: 0,
      sender: undefined,
      timer: undefined,
    }
    this.#uploads.set(id, upload)
    const forget = (): void => {
      upload.timer?.cancel()
      stream.destroy()
      if (this.#uploads.get(id) === upload) this.#uploads.delete(id)
      this.#dropSender(upload)
    }
    stored.then(forget, forget)
    // `stored` rejects with the reason why the store stopped reading.
    stream.on('error', () => undefined)
    return upload
  }

  async #pass(body: Body, upload: Upload, startBytes: number): Promise<void> {
    let atBytes = startBytes
    for await (const piece of piecesOf(body)) {
      if (upload.stream.destroyed) return
      if (upload.sender !== body) throw wrongOffset(upload.ref, upload, atBytes)
      const fresh = piece.subarray(upload.receivedBytes - atBytes)
      atBytes += piece.byteLength
      upload.receivedBytes += fresh.byteLength
      if (fresh.byteLength > 0 && !upload.stream.write(fresh)) await drained(upload.stream)
    }
    const { receivedBytes, ref } = upload
    if (receivedBytes < ref.size)
      throw new MeshError(
        'MESH0502',
        `the upload of ${ref.digest} ended after ${receivedBytes} of ${ref.size} bytes`,
      )
    upload.stream.end()
  }

  #dropSender(upload: Upload): void {
    upload.sender = undefined
    this.#senderLeft.ring()
  }

  #wait(upload: Upload): void {
    const { id } = upload
    this.#dropSender(upload)
    if (this.#uploads.get(id) !== upload) return
    this.#uploads.delete(id)
    this.#uploads.set(id, upload)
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

/** Discards the unread rest of a stream. Destroying an HTTP request would leave its connection open, but never read. */
async function* piecesOf(body: Body): Body {
  if (!(body instanceof Readable)) return yield* body
  try {
    yield* body.iterator({ destroyOnReturn: false })
  } finally {
    body.resume()
  }
}

const wrongOffset = (
  { digest }: BlobRef,
  upload: Upload | undefined,
  startBytes: number,
): MeshError =>
  new MeshError(
    'MESH0604',
    `the upload of ${digest} goes on at byte ${upload?.receivedBytes ?? 0}, not ${startBytes}`,
  )

/** Ends the upload; the store then removes the bytes that it has received. */
function drop({ stream }: Upload, why: string): void {
  stream.destroy(new MeshError('MESH0108', `the upload was given up: ${why}`))
}
