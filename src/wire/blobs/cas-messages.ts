/**
 * Messages of `/mesh/cas/1`, the symmetric blob protocol between two nodes.
 *
 * A frame is a type byte and a dag-cbor body, except that DATA has fixed binary headers. The requester limits the bytes
 * in flight, so the protocol needs no flow control of its own.
 */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { decodeObject, encodeObject, OBJECT_BYTES_MAX } from '../codec/cbor.ts'
import { CHUNKS_MAX } from './chunk-list.ts'
import { BlobRefWire, DigestBytes, isDigest, Size, type Digest } from '../core/digest.ts'
import { PeerRecord } from '../trust/peer-record.ts'

export const HAVE_ITEMS_MAX = 4096
export const GET_ITEMS_MAX = 1024
export const OFFER_ITEMS_MAX = 4096
export const PROXY_FETCH_SOURCES_MAX = 16
export const DATA_BYTES_MAX = 256 * 1024
/** Maximum number of chunks listed in a `bits` message; more are sent as a bitmap. */
const BITS_ADDED_MAX = 4096
export const CHUNKS_REPLY_BYTES_MAX = 512 * 1024
/** Maximum size of the listings appended to a batch of directories, with headers: about 100,000 entries. */
export const LISTINGS_BYTES_MAX = 8 * 1024 * 1024
/** Maximum number of trees that a listings request may declare as already present. */
export const BASE_TREES_MAX = 48

/** Feature flag: the peer supports swarms (`join`, `bits`, `leave`, and the refusal `later`). */
export const FEATURE_SWARM = 'swarm'
/** Feature flag: the peer serves chunk lists. */
export const FEATURE_CHUNKS = 'chunks'
/** Feature flag: the peer fetches blobs from third nodes on the sender's behalf. */
export const FEATURE_PROXY_FETCH = 'forward'
/** Feature flag: the peer accepts zstd-compressed DATA. */
export const FEATURE_ZSTD = 'zstd'
/** Feature flag: the peer accepts separate TLS connections for large blobs. */
export const FEATURE_BULK = 'bulk'
/** Feature flag: the peer sends all directory listings of a tree on request. */
export const FEATURE_LISTINGS = 'listings'
/** Feature flag: the peer takes offers of whole trees. */
export const FEATURE_TREE_OFFERS = 'tree-offers'
/** Feature flag: the peer answers `batch`. */
export const FEATURE_BATCH = 'batch'

/** Request id, unique among the requester's requests on the channel. */
const RequestNumber = z.int().min(0).max(0xffffffff)
const ListBytes = z.int().min(0).max(OBJECT_BYTES_MAX)

/** One bit per chunk, least significant bit first. */
const Bitmap = z
  .instanceof(Uint8Array)
  .refine((bytes) => bytes.byteLength <= Math.ceil(CHUNKS_MAX / 8))
const ChunkNumber = z
  .int()
  .min(0)
  .max(CHUNKS_MAX - 1)

const MESSAGES = {
  /** The handshake, which both ends send as their first frame. */
  hello: z.object({ v: z.literal(1), features: z.array(z.string().max(64)).max(64) }),
  have: z.object({
    id: RequestNumber,
    digests: z.array(DigestBytes).min(1).max(HAVE_ITEMS_MAX),
    /** The one digest is a directory, and counts only with all its contents. */
    isWholeTree: z.boolean().optional(),
  }),
  /** One bit per requested digest, least significant bit first. */
  haveReply: z.object({
    id: RequestNumber,
    bits: z.instanceof(Uint8Array).refine((bytes) => bytes.byteLength <= HAVE_ITEMS_MAX / 8),
    /** The blob's size, if exactly one digest was requested and is present. */
    size: Size.optional(),
  }),
  /** Requests blob ranges; each is answered with data or a refusal. `size` must match the whole blob's size. */
  get: z.object({
    id: RequestNumber,
    items: z
      .array(z.object({ digest: DigestBytes, size: Size, offset: Size, length: Size }))
      .min(1)
      .max(GET_ITEMS_MAX),
  }),
  /**
   * Refuses requested blob ranges. `failed`: the server could not read its store. `later` (swarm members only): ask
   * again once the server has announced the chunks.
   */
  no: z.object({
    id: RequestNumber,
    items: z
      .array(
        z
          .int()
          .min(0)
          .max(GET_ITEMS_MAX - 1),
      )
      .min(1)
      .max(GET_ITEMS_MAX),
    why: z.enum(['absent', 'denied', 'busy', 'failed', 'later']),
  }),
  /** Cancels a request. There is no response; DATA in flight is ignored. */
  cancel: z.object({ id: RequestNumber }),
  /** Asks the receiver to pull from the sender any of these blobs that it lacks. */
  offer: z.object({
    id: RequestNumber,
    refs: z.array(BlobRefWire).min(1).max(OFFER_ITEMS_MAX),
    /** The blobs are directories, to be pulled with their contents. Requires FEATURE_TREE_OFFERS. */
    areTrees: z.boolean().optional(),
    /** Nodes to fetch from on the sender's behalf. For one large blob, the receiver replies once it has joined the swarm. */
    from: z.array(PeerRecord).max(PROXY_FETCH_SOURCES_MAX).optional(),
  }),
  /** Sent once the offered blobs are fetched or have failed. `size` answers a proxy offer of one blob with size 0. */
  offerReply: z.object({
    id: RequestNumber,
    ok: z.boolean(),
    message: z.string().max(2000),
    size: Size.optional(),
  }),
  ping: z.object({ id: RequestNumber }),
  pong: z.object({ id: RequestNumber }),
  /**
   * Asks to join a blob's swarm, giving the chunk list's sha256 and the chunks held. The response is `bits`, or `leave`
   * if the peer is full.
   */
  join: z.object({ digest: DigestBytes, size: Size, list: DigestBytes, bitmap: Bitmap }),
  /** Announces available chunks: `added` extends the set, and `bitmap` replaces it. */
  bits: z.object({
    digest: DigestBytes,
    added: z.array(ChunkNumber).max(BITS_ADDED_MAX).optional(),
    bitmap: Bitmap.optional(),
  }),
  /**
   * Without `peers`, announces that the sender has the whole blob. With `peers`, tells such a node which swarm members
   * the sender is connected to.
   */
  neighbours: z.object({
    digest: DigestBytes,
    peers: z.array(z.string().max(128)).max(64).optional(),
  }),
  /** Ends the swarm membership between the two peers. */
  leave: z.object({ digest: DigestBytes }),
  /** Asks for the chunk list of a blob (wire/blobs/chunk-list.ts): its encoding from `offset` on. */
  chunks: z.object({ id: RequestNumber, digest: DigestBytes, offset: ListBytes }),
  /** One piece of a blob's encoded chunk list. `size` is the list's total length, or 0 if the blob has no list. */
  chunksReply: z.object({
    id: RequestNumber,
    size: ListBytes,
    bytes: z.instanceof(Uint8Array).refine((bytes) => bytes.byteLength <= CHUNKS_REPLY_BYTES_MAX),
  }),
  /** Invites the peer to open a bulk connection (store/bulk) to the HTTP port of this record. */
  bulk: z.object({
    record: PeerRecord,
    ticket: z.string().regex(/^[\w-]{1,64}$/),
    isAnswer: z.boolean(),
  }),
  /** Asks for all directory listings below `roots`, except those in `bases`, the trees that the sender already has. */
  listings: z.object({
    id: RequestNumber,
    roots: z.array(DigestBytes).min(1).max(GET_ITEMS_MAX),
    bases: z.array(DigestBytes).max(BASE_TREES_MAX),
  }),
  /** The next bytes of the requested directory listings, as a blob batch. `isPacked`: compressed with zstd. */
  listingsReply: z.object({
    id: RequestNumber,
    bytes: z.instanceof(Uint8Array).refine((bytes) => bytes.byteLength <= DATA_BYTES_MAX),
    isPacked: z.boolean(),
    isLast: z.boolean(),
  }),
  /** Asks for whole blobs that are too small to have chunks. Those that the peer lacks in this size are left out. */
  batch: z.object({ id: RequestNumber, refs: z.array(BlobRefWire).min(1).max(GET_ITEMS_MAX) }),
  /** The next bytes of the requested blobs: a blob batch, as a sequence of zstd frames. */
  batchReply: z.object({
    id: RequestNumber,
    bytes: z.instanceof(Uint8Array).refine((bytes) => bytes.byteLength <= DATA_BYTES_MAX),
    isLast: z.boolean(),
  }),
} as const

type Messages = { [Type in keyof typeof MESSAGES]: z.infer<(typeof MESSAGES)[Type]> }
export type CasMessage = {
  [Type in keyof Messages]: { type: Type } & Messages[Type]
}[keyof Messages]

/** Type bytes on the wire; never reused. */
const CODES = {
  hello: 1,
  have: 2,
  haveReply: 3,
  get: 4,
  no: 6,
  cancel: 7,
  offer: 8,
  offerReply: 9,
  ping: 10,
  pong: 11,
  join: 12,
  bits: 13,
  leave: 14,
  chunks: 15,
  chunksReply: 16,
  bulk: 18,
  neighbours: 19,
  listings: 20,
  listingsReply: 21,
  batch: 22,
  batchReply: 23,
} as const
const DATA_CODE = 5
/** A DATA frame with a zstd-compressed body. Requires FEATURE_ZSTD. */
const PACKED_DATA_CODE = 17

/** A byte range of one GET item. `isLast` marks the item's final piece. */
export interface DataPiece {
  readonly id: number
  readonly item: number
  readonly offset: number
  readonly isLast: boolean
  readonly bytes: Uint8Array
}

/** Size of a DATA piece's header: u32 id | u16 item | u8 flags (1: last) | u64 offset | u32 length, big-endian. */
const PIECE_HEAD_BYTES = 19

export function encodeCasMessage(message: CasMessage): Uint8Array {
  const { type, ...body } = message
  const schema: z.ZodType = MESSAGES[type]
  return Buffer.concat([Buffer.of(CODES[type]), encodeObject(schema, body)])
}

export function encodeData(pieces: readonly DataPiece[]): Uint8Array {
  const size = pieces.reduce((sum, { bytes }) => sum + PIECE_HEAD_BYTES + bytes.byteLength, 1)
  const frame = Buffer.allocUnsafe(size)
  frame.writeUInt8(DATA_CODE, 0)
  let at = 1
  for (const { id, item, offset, isLast, bytes } of pieces) {
    frame.writeUInt32BE(id, at)
    frame.writeUInt16BE(item, at + 4)
    frame.writeUInt8(isLast ? 1 : 0, at + 6)
    frame.writeBigUInt64BE(BigInt(offset), at + 7)
    frame.writeUInt32BE(bytes.byteLength, at + 15)
    frame.set(bytes, at + PIECE_HEAD_BYTES)
    at += PIECE_HEAD_BYTES + bytes.byteLength
  }
  return frame
}

/** Builds a compressed DATA frame. `packed` is the compressed output of `encodeData` without its type byte. */
export const encodeCompressedData = (packed: Uint8Array): Uint8Array =>
  Buffer.concat([Buffer.of(PACKED_DATA_CODE), packed])

/** Decodes a frame; DATA payloads alias it. Returns undefined for unknown types. Throws MESH0210, which is fatal to the channel. */
export function decodeCasFrame(
  frame: Uint8Array,
):
  | CasMessage
  | { type: 'data'; pieces: DataPiece[] }
  | { type: 'packedData'; packed: Uint8Array }
  | undefined {
  const code = frame[0]
  const body = frame.subarray(1)
  switch (code) {
    case DATA_CODE:
      return { type: 'data', pieces: decodeData(body) }
    case PACKED_DATA_CODE:
      return { type: 'packedData', packed: body }
    case CODES.hello:
      return { type: 'hello', ...decodeObject(MESSAGES.hello, body, 'cas hello') }
    case CODES.have:
      return { type: 'have', ...decodeObject(MESSAGES.have, body, 'cas have') }
    case CODES.haveReply:
      return { type: 'haveReply', ...decodeObject(MESSAGES.haveReply, body, 'cas have reply') }
    case CODES.get:
      return { type: 'get', ...decodeObject(MESSAGES.get, body, 'cas get') }
    case CODES.no:
      return { type: 'no', ...decodeObject(MESSAGES.no, body, 'cas no') }
    case CODES.cancel:
      return { type: 'cancel', ...decodeObject(MESSAGES.cancel, body, 'cas cancel') }
    case CODES.offer:
      return { type: 'offer', ...decodeObject(MESSAGES.offer, body, 'cas offer') }
    case CODES.offerReply:
      return { type: 'offerReply', ...decodeObject(MESSAGES.offerReply, body, 'cas offer reply') }
    case CODES.ping:
      return { type: 'ping', ...decodeObject(MESSAGES.ping, body, 'cas ping') }
    case CODES.pong:
      return { type: 'pong', ...decodeObject(MESSAGES.pong, body, 'cas pong') }
    case CODES.join:
      return { type: 'join', ...decodeObject(MESSAGES.join, body, 'cas join') }
    case CODES.bits:
      return { type: 'bits', ...decodeObject(MESSAGES.bits, body, 'cas bits') }
    case CODES.leave:
      return { type: 'leave', ...decodeObject(MESSAGES.leave, body, 'cas leave') }
    case CODES.chunks:
      return { type: 'chunks', ...decodeObject(MESSAGES.chunks, body, 'cas chunks') }
    case CODES.chunksReply:
      return {
        type: 'chunksReply',
        ...decodeObject(MESSAGES.chunksReply, body, 'cas chunks reply'),
      }
    case CODES.neighbours:
      return { type: 'neighbours', ...decodeObject(MESSAGES.neighbours, body, 'cas neighbours') }
    case CODES.bulk:
      return { type: 'bulk', ...decodeObject(MESSAGES.bulk, body, 'cas bulk') }
    case CODES.listings:
      return { type: 'listings', ...decodeObject(MESSAGES.listings, body, 'cas listings') }
    case CODES.listingsReply:
      return {
        type: 'listingsReply',
        ...decodeObject(MESSAGES.listingsReply, body, 'cas listings reply'),
      }
    case CODES.batch:
      return { type: 'batch', ...decodeObject(MESSAGES.batch, body, 'cas batch') }
    case CODES.batchReply:
      return { type: 'batchReply', ...decodeObject(MESSAGES.batchReply, body, 'cas batch reply') }
    case undefined:
      throw new MeshError('MESH0210', 'cas frame is empty')
    default:
      return undefined
  }
}

/** Decodes the body of a DATA frame. Throws MESH0210. */
export function decodeData(body: Uint8Array): DataPiece[] {
  const buffer = Buffer.from(body.buffer, body.byteOffset, body.byteLength)
  const pieces: DataPiece[] = []
  for (let at = 0; at < buffer.byteLength;) {
    if (buffer.byteLength - at < PIECE_HEAD_BYTES)
      throw new MeshError('MESH0210', 'cas data ends in a head')
    const start = at + PIECE_HEAD_BYTES
    const end = start + buffer.readUInt32BE(at + 15)
    if (end > buffer.byteLength) throw new MeshError('MESH0210', 'cas data ends in a piece')
    pieces.push({
      id: buffer.readUInt32BE(at),
      item: buffer.readUInt16BE(at + 4),
      isLast: (buffer.readUInt8(at + 6) & 1) === 1,
      offset: Number(buffer.readBigUInt64BE(at + 7)),
      bytes: buffer.subarray(start, end),
    })
    at = end
  }
  return pieces
}

/** The body of `POST /cas/batch`: the digests asked for. */
const BatchRequest = z.array(DigestBytes).min(1).max(GET_ITEMS_MAX)
/** Maximum size of a batch request: a CBOR list header and 34 bytes per digest. */
export const BATCH_REQUEST_BYTES_MAX = 16 + GET_ITEMS_MAX * 34

export const encodeBatchRequest = (digests: readonly Digest[]): Uint8Array<ArrayBuffer> =>
  encodeObject(BatchRequest, [...digests])
/** Decodes the requested digests. Throws MESH0210 if the body is malformed. */
export const decodeBatchRequest = (bytes: Uint8Array): Digest[] =>
  decodeObject(BatchRequest, bytes, 'batch request')

/** Header of `POST /cas/batch` that also requests all subdirectory listings. */
export const BASE_TREES_HEADER = 'mesh-tree-bases'

export const encodeBaseTrees = (bases: readonly Digest[]): string => bases.join(',') || 'none'
/** Parses the digests of the trees that the client already has. Throws MESH0210 if the header is malformed. */
export function decodeBaseTrees(header: string): Digest[] {
  const bases = header === 'none' ? [] : header.split(',')
  if (bases.length <= BASE_TREES_MAX && bases.every(isDigest)) return bases
  throw new MeshError(
    'MESH0210',
    `the header ${BASE_TREES_HEADER} is ${JSON.stringify(header.slice(0, 80))}; expected "none", or up to ${BASE_TREES_MAX} digests separated by commas`,
  )
}
