/** Writes blobs, cache entries and holds into a bucket. One call runs at a time. */
import { setImmediate as nextTurn } from 'node:timers/promises'
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import type { Random } from '../../base/random.ts'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import {
  encodeRecord,
  BucketHold,
  HOLD_PACKS_MAX,
  holdKey,
  isPackForHold,
  objectId,
  PACK_PIECES_MAX,
  PackHeader,
  packKey,
  packName,
  PIECE_BYTES,
  pieceBytesOf,
  pieceCountOf,
  type PackClass,
  type BlobPiece,
} from '../../wire/caches/bucket-format.ts'
import type { CacheEntry } from '../../wire/caches/cache-messages.ts'
import { cidOf, Hasher, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import type { BlobStore } from '../blob-store.ts'
import { bucketFullError, freeBucketSpace, type CollectorDeps } from './bucket-collector.ts'
import type { ListedHold } from './bucket-view.ts'
import { protectedBytesOf, packsSafeFromCollection } from './collect-plan.ts'
import type { PackIndex } from './pack-index.ts'

/** Target size of a pack, which is assembled in memory. With a small quota, PACK_SHARE limits it instead. */
const PACK_BYTES = 16 * 1024 * 1024
const PACK_SHARE = 1 / 16
/** Maximum blob size, as a fraction of the space for results. A larger blob would evict most of them. */
const BLOB_SHARE_MAX = 1 / 2
const HOLD_TRIES_MAX = 3
const BLOBS_PER_TURN = 256

interface WriterDeps extends CollectorDeps {
  readonly clock: Clock
  readonly random: Random
  readonly index: PackIndex
  readonly store: Pick<BlobStore, 'open'>
  /** Fetches as many of the blobs as possible into the local store, from any source including the bucket. */
  readonly obtain: (refs: readonly BlobRef[], signal: AbortSignal) => Promise<void>
}

/** Whether a blob that is already in this pack can be skipped when writing. */
type Counts = (pack: string) => boolean

export class BucketWriter {
  packCount = 0
  writtenBytes = 0
  /** The last blob that was skipped as too large. */
  tooLarge: { readonly sizeBytes: number; readonly atMs: number } | undefined
  readonly #deps: WriterDeps

  constructor(deps: WriterDeps) {
    this.#deps = deps
  }

  /** Returns a predicate for packs that are readable and will not be collected soon. */
  lasting(): Counts {
    const { view, quota } = this.#deps
    const packs = packsSafeFromCollection(view, quota.bytes)
    return (pack) => packs.has(pack) && !view.unreadable.has(packKey(pack))
  }

  /** Writes blobs that are missing or soon to be collected, then the cache entries. Returns unreadable blobs. */
  async save(
    refs: readonly BlobRef[],
    entries: readonly CacheEntry[],
    signal: AbortSignal,
  ): Promise<ReadonlySet<Digest>> {
    const { clock, view, quota } = this.#deps
    const bytesMax = (quota.bytes - protectedBytesOf(view)) * BLOB_SHARE_MAX
    const { lacking } = await this.#look(refs, this.lasting())
    const { fitting = [], large = [] } = Object.groupBy(lacking, ({ size }) =>
      size > bytesMax ? 'large' : 'fitting',
    )
    for (const { size } of large) this.tooLarge = { sizeBytes: size, atMs: clock.nowMs() }
    return this.#write(fitting, { packClass: 'plain', entries }, signal)
  }

  /** Returns whether all of the hold's packs are intact and safe from collection. */
  isSound({ hold }: ListedHold): boolean {
    return hold?.packs.every((pack) => this.#deps.view.isSound(pack)) === true
  }

  /** Protects blobs from collection. Throws MESH0501 if a blob is unavailable, and MESH0512 if they do not fit. */
  async hold(
    wanted: Omit<BucketHold, 'packs'>,
    refs: readonly BlobRef[],
    signal: AbortSignal,
  ): Promise<void> {
    const { objects, view, quota } = this.#deps
    // Holds get their own packs; otherwise a small pin would keep a whole pack of results from being collected.
    const counts: Counts = (pack) => isPackForHold(pack) && view.isSound(pack)
    for (let tries = 0; tries < HOLD_TRIES_MAX; tries++) {
      const before = await this.#look(refs, counts)
      const neededBytes = before.lacking.reduce((sum, { size }) => sum + size, 0)
      if (neededBytes > 0 && protectedBytesOf(view) + neededBytes > quota.bytes)
        throw bucketFullError(this.#deps, neededBytes)
      const how = { packClass: 'held', entries: [], spared: before.packs } as const
      const [failed] = await this.#write(before.lacking, how, signal)
      if (failed !== undefined)
        throw new MeshError('MESH0501', `no connected node has ${cidOf(failed)}`)
      const { lacking, packs } = await this.#look(refs, counts)
      if (lacking.length > 0) continue
      if (packs.size > HOLD_PACKS_MAX)
        throw new MeshError(
          'MESH0211',
          `it is in ${packs.size} packs, the limit is ${HOLD_PACKS_MAX}`,
        )
      const key = holdKey(wanted.digest, this.#newId())
      const hold = {
        ...wanted,
        label: wanted.label.toWellFormed().replaceAll('\0', ' '),
        packs: [...packs],
      }
      await objects.put(key, [encodeRecord(BucketHold, hold)], signal)
      await view.refresh(signal)
      if (this.isSound({ key, digest: wanted.digest, hold })) return
    }
    throw new MeshError(
      'MESH0512',
      `other nodes collected packs of it ${HOLD_TRIES_MAX} times in a row; give all nodes the same --bucket-quota, or raise it`,
    )
  }

  /** Returns the blobs with no copy in a pack that `counts` accepts, and the packs that contain the rest. */
  async #look(
    refs: readonly BlobRef[],
    counts: Counts,
  ): Promise<{ readonly lacking: BlobRef[]; readonly packs: Set<string> }> {
    const lacking = new Map<Digest, BlobRef>()
    const packs = new Set<string>()
    for (const [at, ref] of refs.entries()) {
      if (at % BLOBS_PER_TURN === BLOBS_PER_TURN - 1) await nextTurn()
      const found = Array.from({ length: pieceCountOf(ref.size) }, (_, number) =>
        this.#deps.index.copiesOf(ref.digest, number).find(({ pack }) => counts(pack)),
      )
      if (found.includes(undefined)) lacking.set(ref.digest, ref)
      else for (const copy of found) if (copy !== undefined) packs.add(copy.pack)
    }
    return { lacking: [...lacking.values()], packs }
  }

  /** Writes packs and returns the unreadable blobs. Entries go in the last pack, so they never precede their values. */
  async #write(
    refs: readonly BlobRef[],
    how: {
      readonly packClass: PackClass
      readonly entries: readonly CacheEntry[]
      readonly spared?: ReadonlySet<string>
    },
    signal: AbortSignal,
  ): Promise<Set<Digest>> {
    const { packClass } = how
    const packBytes = Math.min(PACK_BYTES, this.#deps.quota.bytes * PACK_SHARE)
    const spared = new Set(how.spared)
    const failed = new Set<Digest>()
    let pack = { pieces: new Array<BlobPiece>(), buffers: new Array<Uint8Array>(), bytes: 0 }
    const flush = async (entries: CacheEntry[]): Promise<void> => {
      const { pieces, buffers } = pack
      pack = { pieces: [], buffers: [], bytes: 0 }
      if (pieces.length + entries.length === 0) return
      const name = await this.#put({ pieces, entries }, buffers, { packClass, spared }, signal)
      if (packClass === 'held') spared.add(name)
    }
    if (refs.length > 0) await this.#deps.obtain(refs, signal)
    for (const [at, ref] of refs.entries()) {
      if (at % BLOBS_PER_TURN === BLOBS_PER_TURN - 1) await nextTurn()
      failed.add(ref.digest)
      for await (const [piece, bytes] of this.#piecesOf(ref)) {
        pack.pieces.push(piece)
        pack.buffers.push(bytes)
        pack.bytes += bytes.byteLength
        if (piece[2] === pieceCountOf(ref.size) - 1) failed.delete(ref.digest)
        if (pack.bytes >= packBytes || pack.pieces.length >= PACK_PIECES_MAX) await flush([])
      }
    }
    await flush(how.entries.filter(({ blob }) => !failed.has(blob.digest)))
    return failed
  }

  /** Yields a blob's pieces. Stops before the last piece if the blob is missing or corrupt. */
  async *#piecesOf({ digest, size }: BlobRef): AsyncGenerator<readonly [BlobPiece, Uint8Array]> {
    const hasher = new Hasher()
    const count = pieceCountOf(size)
    for (let number = 0; number < count; number++) {
      const piece: BlobPiece = [digest, size, number]
      const range = { offsetBytes: number * PIECE_BYTES, lengthBytes: pieceBytesOf(piece) }
      let bytes: Uint8Array
      try {
        await using reader = await this.#deps.store.open(digest, range)
        if (reader?.sizeBytes !== size) return
        bytes = await collectBytes(hashed(reader, hasher), PIECE_BYTES)
      } catch (error) {
        if (error instanceof MeshError && error.code === 'MESH0502') return
        throw error
      }
      if (number === count - 1 && hasher.digest() !== digest) return
      yield [piece, bytes]
    }
  }

  async #put(
    head: PackHeader,
    buffers: readonly Uint8Array[],
    { packClass, spared }: { readonly packClass: PackClass; readonly spared: ReadonlySet<string> },
    signal: AbortSignal,
  ): Promise<string> {
    const { objects, view, index } = this.#deps
    const record = encodeRecord(PackHeader, head)
    const neededBytes = buffers.reduce((sum, { byteLength }) => sum + byteLength, record.byteLength)
    await freeBucketSpace(this.#deps, { neededBytes, spared }, signal)
    const name = packName(this.#newId(), packClass, record.byteLength)
    await objects.put(packKey(name), [record, ...buffers], signal)
    this.packCount += 1
    this.writtenBytes += neededBytes
    view.packs.set(name, neededBytes)
    await index.add(name, head)
    return name
  }

  #newId(): string {
    return objectId(this.#deps.clock.wallMs(), this.#deps.random.bytes(8))
  }
}

async function* hashed(
  source: AsyncIterable<Uint8Array>,
  hasher: Hasher,
): AsyncGenerator<Uint8Array> {
  for await (const bytes of source) {
    hasher.update(bytes)
    yield bytes
  }
}
