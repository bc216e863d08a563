/**
 * The objects that mesh keeps below `PREFIX/v1/` of a bucket. No object is ever changed, and no name is used twice.
 *
 * | name | content |
 * |---|---|
 * | `doomed/PACK` | nothing: a collector may delete that pack at any time |
 * | `holds/DIGEST.ID` | a record with a `BucketHold`: the packs that a pin or an image needs |
 * | `packs/ID.CLASS.HEADBYTES` | a record with a `PackHeader`, then the bytes of its pieces in that order |
 * | `unpinned/ID.PINNING` | nothing: a tombstone for the nodes that still have this pin |
 *
 * A record is the text `mesh bucket 1\n`, the sha256 of the rest, and CBOR.
 */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { CACHE_ITEMS_MAX, CacheEntry } from './cache-messages.ts'
import { decodeObject, encodeObject, OBJECT_BYTES_MAX } from '../codec/cbor.ts'
import { DigestBytes, digestBytes, isDigest, sha256, Size, type Digest } from '../core/digest.ts'
import { text } from '../core/names.ts'

export const FORMAT_FOLDER = 'v1/'
/** A larger blob is cut into pieces of this size, which may be in different packs. */
export const PIECE_BYTES = 8 * 1024 * 1024
export const PACK_PIECES_MAX = 16_384
export const HOLD_PACKS_MAX = 50_000

const MAGIC = Buffer.from('mesh bucket 1\n')
const BODY_AT = MAGIC.byteLength + 32
export const RECORD_BYTES_MAX = BODY_AT + OBJECT_BYTES_MAX

/** One piece of a blob in a pack: the blob's digest and size, and the piece's index. */
const BlobPiece = z.tuple([DigestBytes, Size, z.int().min(0)])
export type BlobPiece = z.infer<typeof BlobPiece>

export const PackHeader = z.object({
  pieces: z.array(BlobPiece).max(PACK_PIECES_MAX),
  entries: z.array(CacheEntry).max(CACHE_ITEMS_MAX),
})
export type PackHeader = z.infer<typeof PackHeader>

export const BucketHold = z.object({
  reason: z.enum(['pin', 'image']),
  digest: DigestBytes,
  size: Size,
  kind: z.enum(['file', 'dir']),
  label: text(1024),
  atWall: text(40),
  packs: z.array(text(64)).max(HOLD_PACKS_MAX),
})
export type BucketHold = z.infer<typeof BucketHold>

export const pieceCountOf = (sizeBytes: number): number => Math.ceil(sizeBytes / PIECE_BYTES)
export const pieceBytesOf = ([, sizeBytes, number]: BlobPiece): number =>
  Math.max(0, Math.min(PIECE_BYTES, sizeBytes - number * PIECE_BYTES))

export function encodeRecord<T>(schema: z.ZodType<T>, value: T): Uint8Array {
  const body = encodeObject(schema, value)
  return Buffer.concat([MAGIC, digestBytes(sha256(body)), body])
}

/** Throws MESH0210 for bytes that are damaged, or in another format. */
export function decodeRecord<T>(schema: z.ZodType<T>, bytes: Uint8Array, name: string): T {
  const body = bytes.subarray(BODY_AT)
  const start = Buffer.concat([MAGIC, digestBytes(sha256(body))])
  if (!start.equals(bytes.subarray(0, BODY_AT)))
    throw new MeshError('MESH0210', `${name} does not match its checksum`)
  return decodeObject(schema, body, name)
}

/** Returns an id that sorts by creation time. */
export const objectId = (wallMs: number, random: Uint8Array): string =>
  `${wallMs.toString(16).padStart(12, '0')}-${Buffer.from(random).toString('hex')}`

/** The kind of a pack: `held` if it was written for a pin or image and contains no job results. */
export type PackClass = 'held' | 'plain'

export const packName = (id: string, packClass: PackClass, headBytes: number): string =>
  `${id}.${packClass}.${headBytes}`
export const isPackForHold = (pack: string): boolean => pack.includes('.held.')
export const packHeaderBytesOf = (pack: string): number =>
  Number(pack.slice(pack.lastIndexOf('.') + 1))

export const packKey = (pack: string): string => `packs/${pack}`
export const deletionMarkKey = (pack: string): string => `doomed/${pack}`
export const holdKey = (digest: Digest, id: string): string => `holds/${digest}.${id}`

/** Returns an id from a pin's digest and time, so that pinning the same digest again gives a new id. */
export const pinIdOf = ({ digest, atWall }: Pick<BucketHold, 'digest' | 'atWall'>): string =>
  sha256(`${digest} ${atWall}`)
export const tombstoneKey = (id: string, pinning: string): string => `unpinned/${id}.${pinning}`

export type ObjectName =
  | { readonly kind: 'pack' | 'doom'; readonly pack: string }
  | { readonly kind: 'hold'; readonly digest: Digest }
  | { readonly kind: 'tombstone'; readonly pinning: string }

const PACK_KEY = /^(packs|doomed)\/([0-9a-f]{12}-[0-9a-f]{16}\.(?:held|plain)\.\d{1,7})$/
const TOMBSTONE_KEY = /^unpinned\/[0-9a-f]{12}-[0-9a-f]{16}\.([0-9a-f]{64})$/
const HOLD_KEY = /^holds\/([0-9a-f]{64})\.[0-9a-f]{12}-[0-9a-f]{16}$/

/** Parses a bucket object's key; undefined for an object that mesh did not write. */
export function parseKey(key: string): ObjectName | undefined {
  const [, folder, pack] = PACK_KEY.exec(key) ?? []
  if (pack !== undefined) return { kind: folder === 'packs' ? 'pack' : 'doom', pack }
  const [, pinning] = TOMBSTONE_KEY.exec(key) ?? []
  if (pinning !== undefined) return { kind: 'tombstone', pinning }
  const [, digest = ''] = HOLD_KEY.exec(key) ?? []
  return isDigest(digest) ? { kind: 'hold', digest } : undefined
}
