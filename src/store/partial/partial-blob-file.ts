/** A partial blob: a sparse file into which verified chunks are written in any order. */
import assert from 'node:assert/strict'
import { closeSync, constants, ftruncate, openSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { promisify } from 'node:util'
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import { writeAllAt } from '../../io/fs/file-io.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import { runJob, type FileWorkers } from '../../files/threads/file-workers.ts'
import { encodeChunkList, type Chunk, type ChunkList } from '../../wire/blobs/chunk-list.ts'
import { cidOf, sha256, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import type { BlobStore } from '../blob-store.ts'
import type { BulkConnection } from '../bulk/bulk-connection.ts'
import type { BulkThread, IncrementalFileHash } from '../bulk/bulk-thread.ts'
import type { ChunkDownloadProgress, BulkDownloadOutcome } from '../bulk/messages.ts'
import type { ChunkIndex } from '../chunks/chunk-index.ts'
import { wrapDiskFullError } from '../disk.ts'
import type { PartialBlob, ReceiveChunksOptions } from './partial-blobs.ts'
import { ChunkMapWriter, readWrittenChunkMap } from './written-chunk-map.ts'
import { readRange } from './read-range.ts'

/** Number of chunks rehashed per file worker job. */
const CHECKED_AT_ONCE = 256
const COPIES_AT_ONCE = 4
const LOOKUPS_PER_TURN = 64

export interface PartialBlobDeps {
  readonly store: Pick<BlobStore, 'open'>
  readonly chunks: Pick<ChunkIndex, 'locate' | 'keep'>
  readonly workers: FileWorkers
  /** Hashes the blob during the download. If absent, a file worker hashes it at the end. */
  readonly thread?: Pick<BulkThread, 'hash'>
  readonly clock: Clock
  readonly log: Logger
  /** Moves the verified file into the store. */
  readonly adopt: (path: string, ref: BlobRef) => Promise<void>
}

export interface PartialBlobPaths {
  readonly directory: string
  readonly data: string
  readonly map: string
}

/** Opens or creates a partial blob. Chunks left by an earlier process are verified first. */
export async function openPartialBlobFile(
  deps: PartialBlobDeps,
  options: { readonly list: ChunkList; readonly paths: PartialBlobPaths },
): Promise<PartialBlobFile> {
  const { list, paths } = options
  const listDigest = sha256(encodeChunkList(list))
  const map = await readWrittenChunkMap(paths.map)
  const file = openSync(
    paths.data,
    constants.O_RDWR | constants.O_CREAT | constants.O_NOFOLLOW,
    0o600,
  )
  try {
    const bits = new Uint8Array(Math.ceil(list.chunks.length / 8))
    if (map?.list === listDigest) {
      const claimed = [...list.chunks.keys()].filter((chunk) => hasBit(map.bits, chunk))
      for (const chunk of await rightOf(deps.workers, paths.data, list, claimed))
        setBit(bits, chunk)
    } else await promisify(ftruncate)(file, 0) // Discard the old data: a different chunk list has different offsets.
    await promisify(ftruncate)(file, list.size)
    return new PartialBlobFile(deps, { list, listDigest, paths, file, bits })
  } catch (error) {
    closeSync(file)
    throw wrapDiskFullError(error, paths.directory)
  }
}

/** Returns the `claimed` chunks whose bytes in the file match their digests. */
async function rightOf(
  workers: FileWorkers,
  path: string,
  list: ChunkList,
  claimed: readonly number[],
): Promise<number[]> {
  const right: number[] = []
  for (let at = 0; at < claimed.length; at += CHECKED_AT_ONCE) {
    const batch = claimed.slice(at, at + CHECKED_AT_ONCE)
    const ranges = batch.flatMap((chunk) => list.chunks[chunk] ?? [])
    const digests = await runJob(workers, 'hash-ranges', {
      path,
      ranges: ranges.map(({ offset, length }) => ({ offset, length })),
    })
    right.push(...batch.filter((_, index) => digests[index] === ranges[index]?.digest))
  }
  return right
}

export class PartialBlobFile implements PartialBlob {
  readonly list: ChunkList
  readonly #deps: PartialBlobDeps
  readonly #paths: PartialBlobPaths
  readonly #file: number
  readonly #bits: Uint8Array<ArrayBuffer>
  readonly #map: ChunkMapWriter
  readonly #whole: IncrementalFileHash | undefined
  /** Chunk indexes by digest, to find duplicates within the blob. */
  readonly #equals: ReadonlyMap<Digest, readonly number[]>
  readonly #listeners = new Set<(chunk: number) => void>()
  /** Pending operations on the file. */
  readonly #busy = new Set<Promise<unknown>>()
  #missingCount = 0
  #heldBytes = 0
  #firstMissing = 0
  #isOpen = true
  #isGone = false
  #isFinishing = false
  #finishing: Promise<void> | undefined
  /** Called on each disposal; `PartialBlobDirectory` overrides it to count references. */
  onRelease: () => Promise<void> = () => this.close()

  constructor(
    deps: PartialBlobDeps,
    options: {
      readonly list: ChunkList
      readonly listDigest: Digest
      readonly paths: PartialBlobPaths
      readonly file: number
      readonly bits: Uint8Array<ArrayBuffer>
    },
  ) {
    const { list, listDigest, paths, file, bits } = options
    this.#deps = deps
    this.list = list
    this.#paths = paths
    this.#file = file
    this.#bits = bits
    for (const [chunk, { length }] of list.chunks.entries())
      if (this.has(chunk)) this.#heldBytes += length
      else this.#missingCount++
    this.#equals = Map.groupBy(list.chunks.keys(), (chunk) => this.#chunk(chunk).digest)
    this.#whole = deps.thread?.hash(file)
    this.#advanceHash()
    this.#map = new ChunkMapWriter(deps, {
      path: paths.map,
      current: () => ({
        v: 1,
        list: listDigest,
        heldBytes: this.#heldBytes,
        usedAtWallMs: deps.clock.wallMs(),
        bits: this.#bits,
      }),
    })
  }

  get ref(): BlobRef {
    return { digest: this.list.digest, size: this.list.size }
  }
  get missingCount(): number {
    return this.#missingCount
  }
  get heldBytes(): number {
    return this.#heldBytes
  }
  get isOpen(): boolean {
    return this.#isOpen
  }
  /** Whether the files have been removed, after completion or failure. */
  get isGone(): boolean {
    return this.#isGone
  }

  has(chunk: number): boolean {
    return hasBit(this.#bits, chunk)
  }

  bitmap(): Uint8Array {
    return this.#bits.slice()
  }

  onChunk(listener: (chunk: number) => void): Disposable {
    this.#listeners.add(listener)
    return { [Symbol.dispose]: () => this.#listeners.delete(listener) }
  }

  async write(chunk: number, bytes: Uint8Array): Promise<boolean> {
    const { digest, length } = this.#chunk(chunk)
    if (this.has(chunk)) return true
    if (bytes.byteLength !== length || sha256(bytes) !== digest) return false
    await this.#putEverywhere(chunk, bytes)
    return true
  }

  #missingEqualsOf(chunk: number): number[] {
    return this.#equals.get(this.#chunk(chunk).digest)?.filter((equal) => !this.has(equal)) ?? []
  }

  async #putEverywhere(chunk: number, bytes: Uint8Array): Promise<void> {
    for (const equal of this.#missingEqualsOf(chunk))
      if (!this.has(equal)) await this.#whileOpen(() => this.#put(equal, bytes))
  }

  async #put(chunk: number, bytes: Uint8Array): Promise<void> {
    try {
      await writeAllAt(this.#file, [bytes], this.#chunk(chunk).offset)
    } catch (error) {
      throw wrapDiskFullError(error, this.#paths.directory)
    }
    this.#note(chunk)
    this.#advanceHash()
  }

  #note(chunk: number): void {
    if (this.has(chunk)) return // Ignore a duplicate chunk from a second source.
    const { length } = this.#chunk(chunk)
    setBit(this.#bits, chunk)
    this.#missingCount--
    this.#heldBytes += length
    this.#map.touch(length)
    for (const listener of this.#listeners) listener(chunk)
  }

  #advanceHash(): void {
    if (!this.has(this.#firstMissing)) return
    while (this.has(this.#firstMissing)) this.#firstMissing++
    this.#whole?.advance(this.list.chunks[this.#firstMissing]?.offset ?? this.list.size)
  }

  async receive(
    from: Pick<BulkConnection, 'fetchChunks'>,
    { first, count, signal, onProgress }: ReceiveChunksOptions,
  ): Promise<BulkDownloadOutcome> {
    const wanted = {
      digest: this.list.digest,
      chunks: this.list.chunks.slice(first, first + count),
      file: this.#file,
    }
    let next = first
    const take = (progress: ChunkDownloadProgress): void => {
      onProgress(progress)
      for (const last = next + progress.chunkCount; next < last; next++) this.#note(next)
      this.#advanceHash()
    }
    const end = await this.#whileOpen(() => from.fetchChunks(wanted, take, signal))
    if (end.kind === 'disk')
      throw wrapDiskFullError(
        Object.assign(new Error(end.message), { code: end.code }),
        this.#paths.directory,
      )
    for (let chunk = first; chunk < next; chunk++) {
      if (this.#missingEqualsOf(chunk).length === 0) continue
      const { offset, length } = this.#chunk(chunk)
      const bytes = await this.read(offset, length)
      if (bytes !== undefined) await this.#putEverywhere(chunk, bytes)
    }
    return end
  }

  pathFor(offsetBytes: number, lengthBytes: number): string | undefined {
    return !this.#isGone && this.#covers(offsetBytes, offsetBytes + lengthBytes)
      ? this.#paths.data
      : undefined
  }

  async read(offsetBytes: number, lengthBytes: number): Promise<Uint8Array | undefined> {
    if (!this.#isOpen || !this.#covers(offsetBytes, offsetBytes + lengthBytes)) return undefined
    return this.#whileOpen(() => readRange(this.#file, offsetBytes, lengthBytes))
  }

  #covers(startBytes: number, endBytes: number): boolean {
    const { chunks, size } = this.list
    if (endBytes > size) return false
    if (startBytes === endBytes) return true
    for (let at = chunkAt(chunks, startBytes); ; at++) {
      const chunk = chunks[at]
      if (chunk === undefined || chunk.offset >= endBytes) return true
      if (!this.has(at)) return false
    }
  }

  async fillFromLocal(): Promise<number> {
    let takenBytes = 0
    let lookups = 0
    const take = async (chunk: number): Promise<void> => {
      if (++lookups % LOOKUPS_PER_TURN === 0) await nextTurn()
      if (!this.has(chunk) && (await this.#copy(chunk))) takenBytes += this.#chunk(chunk).length
    }
    await mapLimited([...this.list.chunks.keys()], COPIES_AT_ONCE, take)
    return takenBytes
  }

  /** Copies a chunk from a stored blob that contains it. Returns whether that succeeded. */
  async #copy(chunk: number): Promise<boolean> {
    const { digest, length } = this.#chunk(chunk)
    const place = await this.#deps.chunks.locate(digest)
    if (place?.length !== length) return false
    await using reader = await this.#deps.store.open(place.blob, {
      offsetBytes: place.offset,
      lengthBytes: length,
    })
    if (reader === undefined) return false
    let isRight = false
    try {
      isRight = await this.write(chunk, await collectBytes(reader, length))
    } catch (error) {
      if (!(error instanceof MeshError) || error.code !== 'MESH0502') throw error
    }
    if (!isRight) this.#deps.log.warn({ ...place }, 'a stored blob has other bytes than it had')
    return isRight
  }

  finish(): Promise<void> {
    if (this.#finishing === undefined) {
      this.#isFinishing = true
      this.#finishing = this.#finish().finally(() => (this.#isFinishing = false))
    }
    return this.#finishing
  }

  /** Resolves when the running `finish` ends; undefined if none is running. Never rejects. */
  get finishing(): Promise<unknown> | undefined {
    return this.#isFinishing ? Promise.allSettled([this.#finishing]) : undefined
  }

  async #finish(): Promise<void> {
    assert.equal(this.#missingCount, 0, 'nothing is missing')
    const { ref } = this
    const isRight = (await this.#whileOpen(() => this.#digestOfWhole())) === ref.digest
    await this.#closeFile()
    if (!isRight) {
      await this.#remove()
      throw new MeshError(
        'MESH0502',
        `the chunks of ${cidOf(ref.digest)} are right, the whole is not: its chunk list was forged`,
      )
    }
    await this.#deps.chunks.keep(this.list)
    await this.#deps.adopt(this.#paths.data, ref)
    await this.#remove()
  }

  async #digestOfWhole(): Promise<Digest | undefined> {
    const known = await this.#whole?.end({ isWanted: true })
    if (known !== undefined) return known
    const input = { path: this.#paths.data, ranges: [{ offset: 0, length: this.list.size }] }
    return (await runJob(this.#deps.workers, 'hash-ranges', input, this.list.size))[0]
  }

  async #remove(): Promise<void> {
    this.#isGone = true
    await rm(this.#paths.map, { force: true })
    await rm(this.#paths.data, { force: true })
  }

  /** Closes the file, keeping the chunks so that the download can resume. */
  async close(): Promise<void> {
    await Promise.allSettled([this.#finishing])
    if (!this.#isOpen) return
    await this.#closeFile()
    try {
      await this.#map.write()
    } catch (error) {
      this.#deps.log.warn({ err: error }, 'map of a partial blob was not written')
    }
  }

  async #closeFile(): Promise<void> {
    this.#isOpen = false
    await Promise.allSettled(this.#busy)
    await this.#whole?.end({ isWanted: false })
    await this.#map.stop()
    closeSync(this.#file)
  }

  #whileOpen<T>(use: () => Promise<T>): Promise<T> {
    if (!this.#isOpen) return Promise.reject(new Error('the partial blob was closed'))
    const using = use()
    this.#busy.add(using)
    return using.finally(() => this.#busy.delete(using))
  }

  #chunk(chunk: number): Chunk {
    const found = this.list.chunks[chunk]
    assert(found !== undefined, `there is a chunk ${chunk}`)
    return found
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.onRelease()
  }
}

/** Binary-searches for the chunk that contains an offset. */
function chunkAt(chunks: readonly Chunk[], offsetBytes: number): number {
  let low = 0
  let high = chunks.length
  while (low < high) {
    const middle = (low + high) >>> 1
    const chunk = chunks[middle]
    if (chunk !== undefined && chunk.offset + chunk.length <= offsetBytes) low = middle + 1
    else high = middle
  }
  return low
}

const hasBit = (bits: Uint8Array, at: number): boolean =>
  (((bits[at >> 3] ?? 0) >> (at & 7)) & 1) === 1
function setBit(bits: Uint8Array, at: number): void {
  bits[at >> 3] = (bits[at >> 3] ?? 0) | (1 << (at & 7))
}
