/**
 * Reads blobs from a bucket with this node's credentials. Corrupt copies are dropped from the index, so they get
 * rewritten. A failing bucket is treated as empty, so builds rebuild outputs instead of waiting for timeouts.
 */
import type { Clock } from '../../base/clock.ts'
import { MeshError, messageOf } from '../../base/errors.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import { packKey, PIECE_BYTES, pieceCountOf } from '../../wire/caches/bucket-format.ts'
import { cidOf, Hasher, sha256, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import { SMALL_BLOB_BYTES_MAX } from '../blob-source.ts'
import type { BlobRange } from '../blob-store.ts'
import type { BucketView } from './bucket-view.ts'
import type { ObjectRange, BucketClient } from './bucket-client.ts'
import type { PieceLocation, PackIndex } from './pack-index.ts'

/** Small blobs are read by blocks, since their neighbours in a pack are usually wanted next. */
const BLOCK_BYTES = 2 * 1024 * 1024
const BLOCKS_MAX = 16
const BLOCK_KEPT_MS = 10_000

interface ReaderDeps {
  readonly clock: Clock
  readonly objects: BucketClient
  readonly index: PackIndex
  readonly view: Pick<BucketView, 'noteDamage' | 'unreadable' | 'doomed'>
  /** Called when a failed read has suspended reads from the bucket. */
  readonly onFailure: () => void
  /** Aborts when the node stops. */
  readonly signal: AbortSignal
}

/** A byte range within a pack that holds part of the requested blob. */
export type PackByteRange = ObjectRange & { readonly pack: string; readonly number: number }

export class BucketReader {
  /** The failure that suspends reads. The caller clears it after a successful request. */
  failure: MeshError | undefined
  readonly #deps: ReaderDeps
  readonly #blocks = new BoundedMap<string, Promise<Uint8Array | undefined>>(BLOCKS_MAX)

  constructor(deps: ReaderDeps) {
    this.#deps = deps
  }

  #copiesOf(digest: Digest, number: number): PieceLocation[] {
    const { index, view } = this.#deps
    return index.copiesOf(digest, number).filter(({ pack }) => !view.unreadable.has(packKey(pack)))
  }

  /** Returns a blob's size from the index; undefined unless all its pieces are present and readable. */
  sizeOf(digest: Digest): number | undefined {
    if (this.failure !== undefined) return undefined
    const size = this.#copiesOf(digest, 0)[0]?.blobBytes
    if (size === undefined || size <= PIECE_BYTES) return size
    return this.extentsOf({ digest, size }) && size
  }

  /** Whether each piece of the blob is in a readable pack that is not marked for deletion. */
  keeps({ digest, size }: BlobRef): boolean {
    if (size === 0) return true
    const isKept = ({ pack, blobBytes }: PieceLocation): boolean =>
      blobBytes === size && !this.#deps.view.doomed.has(pack)
    for (let number = 0; number < pieceCountOf(size); number++)
      if (!this.#copiesOf(digest, number).some(isKept)) return false
    return this.failure === undefined
  }

  /** Returns the extents that cover a range of the blob, in order; undefined if a piece is missing. */
  extentsOf({ digest, size }: BlobRef, range: BlobRange = {}): PackByteRange[] | undefined {
    if (this.failure !== undefined) return undefined
    const { offsetBytes: start = 0, lengthBytes = size } = range
    const end = Math.min(size, start + lengthBytes)
    const extents: PackByteRange[] = []
    for (let at = start; at < end;) {
      const number = Math.floor(at / PIECE_BYTES)
      const copy = this.#copiesOf(digest, number)[0]
      if (copy?.blobBytes !== size) return undefined
      const next = Math.min(end, (number + 1) * PIECE_BYTES)
      const { pack } = copy
      const offsetBytes = copy.offsetBytes + (at % PIECE_BYTES)
      extents.push({ key: packKey(pack), pack, number, offsetBytes, lengthBytes: next - at })
      at = next
    }
    return extents
  }

  /** Reads and verifies a blob of up to SMALL_BLOB_BYTES_MAX. Undefined if no copy is intact. Throws MESH0501. */
  async readSmall(digest: Digest, signal: AbortSignal): Promise<Uint8Array | undefined> {
    for (const copy of this.failure === undefined ? this.#copiesOf(digest, 0) : []) {
      if (copy.blobBytes > SMALL_BLOB_BYTES_MAX) return undefined
      const bytes = await raceWithAbort(this.#bytesOf(copy), signal)
      if (bytes === undefined) continue
      if (sha256(bytes) === digest) return bytes
      await this.#forget(digest, [{ pack: copy.pack, number: 0 }])
    }
    return undefined
  }

  /** Streams the extents. A whole blob is verified before its last bytes are yielded. Throws MESH0501. */
  async *stream(
    ref: BlobRef,
    extents: readonly PackByteRange[],
    signal: AbortSignal,
  ): AsyncGenerator<Uint8Array> {
    const totalBytes = extents.reduce((sum, { lengthBytes }) => sum + lengthBytes, 0)
    const hasher = totalBytes === ref.size ? new Hasher() : undefined
    let last: Uint8Array | undefined
    for (const extent of extents) {
      let leftBytes = extent.lengthBytes
      for await (const bytes of this.#read(ref, extent, signal)) {
        if (last !== undefined) yield last
        hasher?.update(bytes)
        leftBytes -= bytes.byteLength
        last = bytes
      }
      if (leftBytes > 0) throw await this.#damaged(ref, [extent])
    }
    if (hasher !== undefined && hasher.digest() !== ref.digest)
      throw await this.#damaged(ref, extents)
    if (last !== undefined) yield last
  }

  async *#read(
    ref: BlobRef,
    extent: PackByteRange,
    signal: AbortSignal,
  ): AsyncGenerator<Uint8Array> {
    const { objects, index } = this.#deps
    try {
      const body = await objects.read(extent, signal)
      if (body !== undefined) return yield* body
    } catch (error) {
      signal.throwIfAborted()
      if (await this.#deps.view.unreadable.record(extent.key, error, this.#deps.signal))
        throw new MeshError('MESH0501', `${extent.key} of ${objects.url} cannot be read`, {
          cause: error,
        })
      throw this.#failed(error)
    }
    await index.removeCopy(ref.digest, extent.number, extent.pack)
    throw new MeshError('MESH0501', `${extent.key} is no longer in ${objects.url}`)
  }

  /** Reads a small blob from its pack; undefined if the pack is gone or unreadable. */
  async #bytesOf({ pack, offsetBytes, blobBytes }: PieceLocation): Promise<Uint8Array | undefined> {
    const number = Math.floor(offsetBytes / BLOCK_BYTES)
    const at = offsetBytes % BLOCK_BYTES
    const block = await this.#block(pack, number)
    const rest = at + blobBytes - BLOCK_BYTES
    const next = rest > 0 ? await this.#block(pack, number + 1) : new Uint8Array()
    if (block === undefined || next === undefined) return undefined
    return Buffer.concat([block.subarray(at, at + blobBytes), next.subarray(0, Math.max(0, rest))])
  }

  #block(pack: string, number: number): Promise<Uint8Array | undefined> {
    const name = `${pack} ${number}`
    const known = this.#blocks.get(name)
    if (known !== undefined) return known
    const block = this.#readBlock(pack, number)
    this.#blocks.setNewest(name, block)
    const forget = (): void => void this.#blocks.delete(name)
    void block.then(() => this.#deps.clock.setTimer(BLOCK_KEPT_MS, forget), forget)
    return block
  }

  async #readBlock(pack: string, number: number): Promise<Uint8Array | undefined> {
    const { objects, signal } = this.#deps
    const range = {
      key: packKey(pack),
      offsetBytes: number * BLOCK_BYTES,
      lengthBytes: BLOCK_BYTES,
    }
    try {
      const body = await objects.read(range, signal)
      return body && (await collectBytes(body, BLOCK_BYTES))
    } catch (error) {
      if (await this.#deps.view.unreadable.record(range.key, error, signal)) return undefined
      throw this.#failed(error)
    }
  }

  #failed(error: unknown): MeshError {
    if (error instanceof MeshError) {
      this.failure = error
      this.#deps.onFailure()
    }
    return new MeshError('MESH0501', messageOf(error), { cause: error })
  }

  async #damaged({ digest }: BlobRef, extents: readonly PackByteRange[]): Promise<MeshError> {
    await this.#forget(digest, extents)
    return new MeshError('MESH0501', `${cidOf(digest)} is damaged in ${this.#deps.objects.url}`)
  }

  async #forget(
    digest: Digest,
    places: readonly Pick<PackByteRange, 'pack' | 'number'>[],
  ): Promise<void> {
    for (const { pack, number } of places) {
      this.#deps.view.noteDamage(packKey(pack))
      await this.#deps.index.removeCopy(digest, number, pack)
    }
  }
}
