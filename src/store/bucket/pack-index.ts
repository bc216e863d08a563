/**
 * A node's index of the packs in a bucket, in Level. It caches the packs' headers, and can be rebuilt from them.
 *
 * | row | value |
 * |---|---|
 * | `p` pack | the position of the pack in the order of indexing |
 * | `h` position | the name of the pack, and its header |
 * | `b` digest number | the copies of a piece |
 * | `e` cache key | the last saved state of an entry of a named cache |
 */
import { setImmediate as nextTurn } from 'node:timers/promises'
import type { Logger } from 'pino'
import * as z from 'zod'
import type { Clock } from '../../base/clock.ts'
import {
  packHeaderBytesOf,
  isPackForHold,
  PackHeader,
  pieceBytesOf,
} from '../../wire/caches/bucket-format.ts'
import type { CacheEntry } from '../../wire/caches/cache-messages.ts'
import { decodeObject, encodeObject } from '../../wire/codec/cbor.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { RowDatabase, type RowTransaction } from '../caches/row-database.ts'
import { openCacheDatabase } from '../open-level.ts'

/** Maximum number of pack locations indexed for each piece of a blob; the newest are kept. */
const COPIES_MAX = 8
const ROWS_PER_TURN = 1_000

const PieceLocation = z.object({ pack: z.string(), offsetBytes: z.int(), blobBytes: z.int() })
/** Where in a pack one piece of a blob is stored, and the size of the whole blob. */
export type PieceLocation = z.infer<typeof PieceLocation>
const Copies = z.array(PieceLocation)
const SavedEntry = z.object({ pack: z.string(), writtenAtWallMs: z.int(), usedAtWallMs: z.int() })
type SavedEntry = z.infer<typeof SavedEntry>
const Indexed = z.object({ pack: z.string(), head: PackHeader })
const Position = z.int()

const pieceRow = (digest: Digest, number: number): string =>
  `b${Buffer.from(digest, 'hex').toString('latin1')}${number}`
const entryRow = ({ cache, key }: CacheEntry): string => `e${cache}${key}`
const headRow = (position: number): string => `h${String(position).padStart(16, '0')}`
const parsed = <T>(schema: z.ZodType<T>, bytes: Uint8Array | undefined): T | undefined =>
  bytes && decodeObject(schema, bytes, 'row of the index of a bucket')

export function openPackIndex(
  deps: { readonly clock: Clock; readonly log: Logger },
  options: { readonly directory: string },
): Promise<PackIndex> {
  return openCacheDatabase(deps, options, async (db) => {
    const rows = new RowDatabase(db)
    const known = await rows.range({ prefix: 'p', countMax: Infinity })
    const packs = new Map(known.map(([row, at]) => [row.slice(1), parsed(Position, at) ?? 0]))
    return new PackIndex(rows, packs, deps.clock.wallMs())
  })
}

/** Maps blobs and cache entries to the packs that contain them. Callers must serialize changes. */
class PackIndex implements AsyncDisposable {
  readonly #rows: RowDatabase
  readonly #packs: Map<string, number>
  #position: number

  constructor(rows: RowDatabase, packs: Map<string, number>, wallMs: number) {
    this.#rows = rows
    this.#packs = packs
    // Start from the wall clock, so that pack sequence numbers are not reused after the index is lost.
    this.#position = packs.values().reduce((max, at) => Math.max(max, at), wallMs * 1000)
  }

  get packs(): ReadonlyMap<string, unknown> {
    return this.#packs
  }

  /** Returns the copies of a piece, newest first. */
  copiesOf(digest: Digest, number: number): PieceLocation[] {
    const copies = parsed(Copies, this.#rows.get(pieceRow(digest, number))) ?? []
    return copies.filter(({ pack }) => this.#packs.has(pack))
  }

  findEntry(entry: CacheEntry): SavedEntry | undefined {
    return parsed(SavedEntry, this.#rows.get(entryRow(entry)))
  }

  /** Returns the cache entries of the first pack after position `after`. */
  async entriesAfter(
    after: number,
  ): Promise<{ readonly entries: readonly CacheEntry[]; readonly upTo: number } | undefined> {
    const [next] = await this.#rows.range({ prefix: 'h', after: headRow(after), countMax: 1 })
    if (next === undefined) return undefined
    return { entries: parsed(Indexed, next[1])?.head.entries ?? [], upTo: Number(next[0].slice(1)) }
  }

  /** Indexes a pack. The pack is registered last, so an interrupted call is redone. */
  async add(pack: string, head: PackHeader): Promise<void> {
    let offsetBytes = packHeaderBytesOf(pack)
    await this.#change(head.pieces, (rows, piece) => {
      const [digest, blobBytes, number] = piece
      const copy = { pack, offsetBytes, blobBytes }
      offsetBytes += pieceBytesOf(piece)
      setCopies(rows, pieceRow(digest, number), pack, [copy])
    })
    const position = ++this.#position
    await this.#rows.transact((rows) => {
      for (const entry of head.entries) {
        const known = parsed(SavedEntry, rows.get(entryRow(entry)))
        const { writtenAtWallMs, usedAtWallMs } = entry
        if (known === undefined || known.pack < pack)
          rows.set(
            entryRow(entry),
            encodeObject(SavedEntry, { pack, writtenAtWallMs, usedAtWallMs }),
          )
      }
      rows.set(headRow(position), encodeObject(Indexed, { pack, head }))
      rows.set(`p${pack}`, encodeObject(Position, position))
    })
    this.#packs.set(pack, position)
  }

  async remove(pack: string): Promise<void> {
    const position = this.#packs.get(pack)
    if (position === undefined) return
    const { pieces = [], entries = [] } =
      parsed(Indexed, this.#rows.get(headRow(position)))?.head ?? {}
    await this.#change(pieces, (rows, [digest, , number]) =>
      setCopies(rows, pieceRow(digest, number), pack, []),
    )
    await this.#rows.transact((rows) => {
      for (const row of entries.map(entryRow))
        if (parsed(SavedEntry, rows.get(row))?.pack === pack) rows.set(row, undefined)
      rows.set(headRow(position), undefined)
      rows.set(`p${pack}`, undefined)
    })
    this.#packs.delete(pack)
  }

  /** Removes a damaged copy of a blob piece from the index. Safe to call concurrently with other changes. */
  removeCopy(digest: Digest, number: number, pack: string): Promise<void> {
    return this.#rows.transact((rows) => setCopies(rows, pieceRow(digest, number), pack, []))
  }

  async #change<T>(
    items: readonly T[],
    change: (rows: RowTransaction, item: T) => void,
  ): Promise<void> {
    for (let at = 0; at < items.length; at += ROWS_PER_TURN) {
      await this.#rows.transact((rows) => {
        for (const item of items.slice(at, at + ROWS_PER_TURN)) change(rows, item)
      })
      await nextTurn()
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#rows[Symbol.asyncDispose]()
  }
}

export type { PackIndex }

/** Replaces a piece's locations in `pack`. Beyond COPIES_MAX, drops the oldest location outside the packs of holds. */
function setCopies(
  rows: RowTransaction,
  row: string,
  pack: string,
  inPack: readonly PieceLocation[],
): void {
  const others = (parsed(Copies, rows.get(row)) ?? []).filter((copy) => copy.pack !== pack)
  const copies = [...others, ...inPack].toSorted((a, b) => (a.pack < b.pack ? 1 : -1))
  if (copies.length > COPIES_MAX)
    copies.splice(
      copies.findLastIndex((copy) => !isPackForHold(copy.pack)),
      1,
    )
  rows.set(row, copies.length === 0 ? undefined : encodeObject(Copies, copies))
}
