/** Entries of named caches, and the calls of `/mesh/cache/1` by which nodes read, write and replicate them. */
import * as z from 'zod'
import { CacheId, CatalogVersion, OIDC_TOKEN_CHARS_MAX } from './cache-catalog.ts'
import { CacheName, CacheUser } from './caches.ts'
import { OBJECT_BYTES_MAX } from '../codec/cbor.ts'
import { BlobRefWire, DigestBytes } from '../core/digest.ts'
import { text } from '../core/names.ts'
import { PeerRecord } from '../trust/peer-record.ts'
import { Signature } from '../core/signature.ts'
import { WallMs } from '../trust/certificate.ts'
import { CallerProofBytes } from '../trust/proof.ts'
import { EndpointCall } from './endpoint-messages.ts'

/** Maximum frame size: enough for the cache catalog and a batch of entries. */
export const CACHE_FRAME_BYTES_MAX = 2 * OBJECT_BYTES_MAX
/** Maximum number of keys, entries or digests per call. */
export const CACHE_ITEMS_MAX = 1_000
export const STORED_HEADER_CHARS_MAX = 256

/** A batch of entries ends after this many bytes of inline values. */
export const INLINE_BATCH_BYTES_MAX = OBJECT_BYTES_MAX / 2
const INLINE_BYTES_MAX = 512 * 1024

const Bytes = z.instanceof(Uint8Array)

export const CacheValue = z.object({
  blob: BlobRefWire,
  /** HTTP headers that came with the value, and that its readers expect. */
  headers: z
    .array(z.tuple([text(64), text(STORED_HEADER_CHARS_MAX)]))
    .max(4)
    .optional(),
})
export type CacheValue = z.infer<typeof CacheValue>

/** `key` is the sha256 of the key that the client named. */
export const KeyedValue = CacheValue.extend({ key: DigestBytes })
export type KeyedValue = z.infer<typeof KeyedValue>

export const CacheEntry = KeyedValue.extend({
  cache: CacheId,
  writer: CacheUser,
  /** Version of the cache catalog at the node that took the write. Built-in caches store the writer's session id here. */
  version: CatalogVersion,
  writtenAtWallMs: WallMs,
  usedAtWallMs: WallMs,
  /** The value of an entry of a built-in cache, whose `blob` is empty. */
  inline: Bytes.refine((bytes) => bytes.byteLength <= INLINE_BYTES_MAX).optional(),
  signature: Signature.shape.signature.optional(),
  /** A non-unique secondary key for lookups. For a cached result, it is the job's key. */
  group: DigestBytes.optional(),
})
export type CacheEntry = z.infer<typeof CacheEntry>

const Digests = z.array(DigestBytes).max(CACHE_ITEMS_MAX).readonly()
const EntryQuery = z.object({ keys: Digests.optional(), groups: Digests.optional() })
export type EntryQuery = z.infer<typeof EntryQuery>

/** A client's credential. It is forwarded with each call, and the node with the index checks it again. */
export const Credential = z.discriminatedUnion('kind', [
  /** A cache token or an OIDC token. */
  z.object({ kind: z.literal('token'), text: text(OIDC_TOKEN_CHARS_MAX) }),
  /** A member's bearer token. */
  z.object({ kind: z.literal('pass'), proof: CallerProofBytes }),
  /** A user of the node's private or shared Unix socket. */
  z.object({ kind: z.literal('socket'), isShared: z.boolean() }),
])
export type Credential = z.infer<typeof Credential>

/** A position in the change log of one node. */
const Seq = z.int().min(0)
const client = { cache: CacheName, credential: Credential, from: PeerRecord }

export const CacheCall = z.discriminatedUnion('method', [
  /** Requests the changes after a log position, acknowledging earlier ones. With `mayWait` it long-polls. */
  z.object({
    method: z.literal('changes'),
    after: Seq,
    version: CatalogVersion,
    mayWait: z.boolean(),
    /** Id of the change log that `after` refers to. */
    log: z.int(),
    /** Identifies the caller's current process, so that the entries which that process wrote are not sent back to it. */
    session: z.int().optional(),
    isBuiltInOnly: z.boolean().optional(),
  }),
  /** Looks up entries of a built-in cache. */
  EntryQuery.extend({ method: z.literal('entries'), cache: CacheId }),
  /** Looks up cached results. Requires the whole job, so that knowing a job key does not reveal another's outputs. */
  z.object({ method: z.literal('results'), jobs: z.array(Bytes).max(CACHE_ITEMS_MAX) }),
  z.object({ method: z.literal('endpoint'), call: EndpointCall }),
  z.object({ method: z.literal('has'), blobs: z.array(BlobRefWire).max(CACHE_ITEMS_MAX) }),
  z.object({
    method: z.literal('find'),
    ...client,
    keys: z.array(DigestBytes).max(CACHE_ITEMS_MAX),
  }),
  /** Stores cache values, which the called node fetches from the caller. */
  z.object({
    method: z.literal('put'),
    ...client,
    values: z.array(KeyedValue).max(CACHE_ITEMS_MAX),
  }),
])
export type CacheCall = z.infer<typeof CacheCall>

export const ChangesResponse = z.object({
  entries: z.array(CacheEntry).max(CACHE_ITEMS_MAX),
  /** The change log position from which the next call continues. */
  upTo: Seq,
  hasMore: z.boolean(),
  /** Id of the change log. Needed because roots share a peer id but not a log. */
  log: z.int().optional(),
  /** Set while the node has not yet loaded the cache entries from its bucket. */
  isLoading: z.literal(true).optional(),
  /** The signed catalog, if it is newer than the caller's. */
  catalog: Bytes.optional(),
})
export type ChangesResponse = z.infer<typeof ChangesResponse>

export const EntriesResponse = z.object({ entries: z.array(CacheEntry) })
export const HasBlobsResponse = z.object({ digests: z.array(DigestBytes).max(CACHE_ITEMS_MAX) })
export const FindValuesResponse = z.object({ values: z.array(KeyedValue).max(CACHE_ITEMS_MAX) })
export const PutValuesResponse = z.object({})

const id = z.int().min(0)

/** `call` and `answer` are encoded separately, so that an unknown call fails without closing the link. */
export const CacheFrame = z.discriminatedUnion('type', [
  z.object({ type: z.literal('call'), id, call: Bytes }),
  z.object({ type: z.literal('answer'), id, answer: Bytes }),
  z.object({ type: z.literal('error'), id, code: text(16), message: text(2_048) }),
])
export type CacheFrame = z.infer<typeof CacheFrame>
