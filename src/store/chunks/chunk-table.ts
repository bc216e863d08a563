/**
 * On-disk tables of the chunk index: chunk lists by blob, and one location per chunk.
 *
 * This is a cache in its own Level database, bounded by chunk count with FIFO eviction. It holds no chunk data: chunks
 * are ranges of stored blobs.
 */
import assert from 'node:assert/strict'
import type { Logger } from 'pino'
import { MeshError } from '../../base/errors.ts'
import { decodeChunkList, type Chunk, type ChunkList } from '../../wire/blobs/chunk-list.ts'
import { digestBytes, digestFromBytes, type Digest } from '../../wire/core/digest.ts'
import { LevelReopener } from '../level-reopener.ts'
import { openCacheDatabase, type Database } from '../open-level.ts'
import { SerialQueue } from '../../io/async/serial-queue.ts'

/** Number of chunk locations per write batch, which takes a few milliseconds. */
const BATCH_CHUNKS = 1_000

export interface ChunkLocation {
  readonly blob: Digest
  readonly offset: number
  readonly length: number
}

type Change =
  | { readonly type: 'put'; readonly key: Uint8Array; readonly value: Uint8Array }
  | { readonly type: 'del'; readonly key: Uint8Array }

/** Opens the table, discarding it if corrupt. Throws MESH0105 if another process has it open. */
export async function openChunkTable(
  deps: { readonly log: Logger },
  options: { readonly directory: string; readonly chunksMax: number },
): Promise<ChunkTable> {
  return openCacheDatabase(deps, options, (db) => ChunkTable.load(db, options.chunksMax))
}

export class ChunkTable {
  readonly #db: Database
  readonly #reopener: LevelReopener
  readonly #chunksMax: number
  #chunkCount = 0
  /** Sequence number of the oldest stored chunk list; lists are numbered in insertion order. */
  #firstSequence = 0
  #nextSequence = 0
  /** Serializes changes, since each reads what the previous one wrote. */
  readonly #changes = new SerialQueue()

  private constructor(db: Database, chunksMax: number) {
    this.#db = db
    this.#reopener = new LevelReopener(db)
    this.#chunksMax = chunksMax
  }

  /** Counts the chunks of all lists only if the stored total is not about them, as after an older version has run. */
  static async load(db: Database, chunksMax: number): Promise<ChunkTable> {
    const table = new ChunkTable(db, chunksMax)
    const range = { gte: orderKey(0), lt: ORDER_END }
    const [first] = await db.keys({ ...range, limit: 1 }).all()
    const [last] = await db.keys({ ...range, limit: 1, reverse: true }).all()
    if (first === undefined || last === undefined) return table
    table.#firstSequence = sequenceOf(first)
    table.#nextSequence = sequenceOf(last) + 1
    const [from, to, count = 0] = Buffer.from(db.getSync(TOTAL_KEY) ?? [])
      .toString()
      .split(' ')
      .map(Number)
    if (from === table.#firstSequence && to === table.#nextSequence) table.#chunkCount = count
    else
      for await (const value of db.values(range)) table.#chunkCount += decodeOrder(value).chunkCount
    return table
  }

  /** Total number of chunks in all lists, including duplicates. */
  get chunkCount(): number {
    return this.#chunkCount
  }

  findList(blob: Digest): Uint8Array | undefined {
    return this.#find(keyOf('l', blob))
  }

  /** Reads a row; undefined if it is missing or the database is being reopened. */
  #find(key: Uint8Array): Uint8Array | undefined {
    return this.#db.status === 'open' ? this.#db.getSync(key) : undefined
  }

  findPlace(chunk: Digest): ChunkLocation | undefined {
    const value = this.#find(keyOf('c', chunk))
    return value === undefined ? undefined : decodePlace(value)
  }

  /** Stores a list if it is new, and points its chunks' locations at this blob. */
  put(list: ChunkList, encoded: Uint8Array): Promise<void> {
    return this.#changes.run(() => this.#put(list, encoded))
  }

  /** Removes an unreadable list. Its chunk locations are dropped lazily, once found stale. */
  dropList(blob: Digest): Promise<void> {
    return this.#changes.run(() => this.#write([{ type: 'del', key: keyOf('l', blob) }]))
  }

  /** Removes a chunk's location, unless it now points to another blob. */
  dropPlace(chunk: Digest, place: ChunkLocation): Promise<void> {
    return this.#changes.run(async () => {
      if (this.findPlace(chunk)?.blob === place.blob)
        await this.#write([{ type: 'del', key: keyOf('c', chunk) }])
    })
  }

  async close(): Promise<void> {
    await this.#changes.settled()
    await this.#db.close()
  }

  #write(changes: Change[]): Promise<void> {
    return this.#reopener.write(() => this.#db.batch(changes))
  }

  async #put(list: ChunkList, encoded: Uint8Array): Promise<void> {
    const { digest: blob, chunks } = list
    // A list is written before its locations and deleted after them, so a crash leaves no orphaned locations.
    if (this.findList(blob) === undefined) {
      await this.#write([
        {
          type: 'put',
          key: orderKey(this.#nextSequence),
          value: encodeOrder({ blob, chunkCount: chunks.length }),
        },
        { type: 'put', key: keyOf('l', blob), value: encoded },
        totalOf(this.#firstSequence, this.#nextSequence + 1, this.#chunkCount + chunks.length),
      ])
      this.#nextSequence++
      this.#chunkCount += chunks.length
    }
    for (let at = 0; at < chunks.length; at += BATCH_CHUNKS)
      await this.#write(
        chunks.slice(at, at + BATCH_CHUNKS).map(({ digest, offset, length }) => ({
          type: 'put',
          key: keyOf('c', digest),
          value: encodePlace({ blob, offset, length }),
        })),
      )
    while (this.#chunkCount > this.#chunksMax) await this.#evictOldest()
  }

  async #evictOldest(): Promise<void> {
    const key = orderKey(this.#firstSequence)
    const value = this.#db.getSync(key)
    assert(value !== undefined, 'lists are numbered without gaps')
    const { blob, chunkCount } = decodeOrder(value)
    const chunks = chunksIn(this.findList(blob))
    for (let at = 0; at < chunks.length; at += BATCH_CHUNKS)
      await this.#write(
        chunks
          .slice(at, at + BATCH_CHUNKS)
          // Keep locations that now point to a newer blob.
          .filter(({ digest }) => this.findPlace(digest)?.blob === blob)
          .map(({ digest }) => ({ type: 'del', key: keyOf('c', digest) })),
      )
    await this.#write([
      { type: 'del', key },
      { type: 'del', key: keyOf('l', blob) },
      totalOf(this.#firstSequence + 1, this.#nextSequence, this.#chunkCount - chunkCount),
    ])
    this.#firstSequence++
    this.#chunkCount -= chunkCount
  }
}

/** Decodes a list's chunks; returns none if the list is corrupt or missing. */
function chunksIn(encoded: Uint8Array | undefined): readonly Chunk[] {
  if (encoded === undefined) return []
  try {
    return decodeChunkList(encoded).chunks
  } catch (error) {
    if (error instanceof MeshError) return []
    throw error
  }
}

/** Builds a row key. `l` + blob → chunk list; `c` + chunk → location; `o` + sequence → blob and chunk count. */
const keyOf = (kind: 'l' | 'c', digest: Digest): Uint8Array =>
  Buffer.concat([Buffer.from(kind), digestBytes(digest)])
const TOTAL_KEY = Buffer.from('t')
/** The row with the number of chunks in a range of lists. */
const totalOf = (firstSequence: number, nextSequence: number, chunkCount: number): Change => ({
  type: 'put',
  key: TOTAL_KEY,
  value: Buffer.from(`${firstSequence} ${nextSequence} ${chunkCount}`),
})
const ORDER_END = Buffer.from('p')
function orderKey(sequence: number): Buffer {
  const key = Buffer.alloc(9, 'o')
  key.writeBigUInt64BE(BigInt(sequence), 1)
  return key
}
const sequenceOf = (key: Uint8Array): number => Number(Buffer.from(key).readBigUInt64BE(1))

interface Order {
  readonly blob: Digest
  readonly chunkCount: number
}
function encodeOrder({ blob, chunkCount }: Order): Buffer {
  const bytes = Buffer.alloc(36)
  bytes.set(digestBytes(blob))
  bytes.writeUInt32BE(chunkCount, 32)
  return bytes
}
const decodeOrder = (value: Uint8Array): Order => ({
  blob: digestFromBytes(value.subarray(0, 32)),
  chunkCount: Buffer.from(value).readUInt32BE(32),
})

function encodePlace({ blob, offset, length }: ChunkLocation): Buffer {
  const bytes = Buffer.alloc(42)
  bytes.set(digestBytes(blob))
  bytes.writeUIntBE(offset, 32, 6)
  bytes.writeUInt32BE(length, 38)
  return bytes
}
function decodePlace(value: Uint8Array): ChunkLocation {
  const bytes = Buffer.from(value)
  return {
    blob: digestFromBytes(bytes.subarray(0, 32)),
    offset: bytes.readUIntBE(32, 6),
    length: bytes.readUInt32BE(38),
  }
}
