/**
 * Read-only HTTP routes of the store, laid out like a static mirror, for nodes, pull-through mirrors and curl.
 *
 * Uses plain `node:http`, since bodies may be terabytes. The caller handles authorization.
 */
import { once } from 'node:events'
import type { IncomingMessage, OutgoingHttpHeaders, ServerResponse } from 'node:http'
import type { Logger } from 'pino'
import { hasCode, MeshError, type ErrorCode } from '../base/errors.ts'
import { abortOnDisconnect } from '../io/async/abort-on-disconnect.ts'
import { collectBytes } from '../io/async/collect-bytes.ts'
import { writeAndFlush } from '../io/async/drained.ts'
import {
  ACCEPTS_PRESIGNED_HEADER,
  PresignedRanges,
  PRESIGNED_RANGES_STATUS,
} from '../wire/blobs/bucket.ts'
import { encodeObject } from '../wire/codec/cbor.ts'
import { CHUNKED_BYTES_MIN } from '../wire/blobs/chunk-list.ts'
import {
  BASE_TREES_HEADER,
  BATCH_REQUEST_BYTES_MAX,
  decodeBaseTrees,
  decodeBatchRequest,
} from '../wire/blobs/cas-messages.ts'
import { isDigest, CLIENT_VERIFIES_HEADER, type BlobRef, type Digest } from '../wire/core/digest.ts'
import { encodeSignedResult } from '../wire/jobs/result.ts'
import type { ActionCache } from './results/action-cache.ts'
import { encodeBlobs, streamBatch } from './batch-sender.ts'
import { SMALL_BLOB_BYTES_MAX } from './blob-source.ts'
import type { BlobRange, BlobReader } from './blob-store.ts'
import type { Presigner } from './bucket/presigner.ts'
import type { ChunkIndex } from './chunks/chunk-index.ts'
import type { BlobMemory } from './fs/hot-blobs.ts'
import type { ReadableStore } from './mirror/pull-through.ts'
import { BlobCompressor, compressWithZstd } from '../formats/transfer-compression.ts'
import { WHOLE_TREE_HEADER } from './blob-source.ts'
import type { ListingSender } from './trees/listing-sender.ts'
import { openVerified } from './verified-blob.ts'

/** A larger blob goes to other nodes as a shared pack or a stream, which they verify themselves. */
const WHOLE_FOR_NODES_BYTES_MAX = 64 * 1024
const RETRY_AFTER_S = 5
const FOR_EVER = 'public, max-age=31536000, immutable'
const DIGEST_CHARS = 64
const LIST_ENDING = '.chunks'
/** Error text for write attempts, typically from build tools that expect an HTTP cache. */
export const READ_ONLY_MESSAGE =
  'only reads are served here; a cache over HTTP is at /cache/NAME/: mesh cache create NAME'

interface Deps {
  readonly store: ReadableStore
  readonly hot?: BlobMemory | undefined
  /** Counts a blob that was sent from `hot`, and so was not read from `store`. */
  readonly onHotHit?: ((sizeBytes: number) => void) | undefined
  readonly actions: Pick<ActionCache, 'find'>
  readonly chunks?: Pick<ChunkIndex, 'encodedListOf'> | undefined
  readonly listings?: ListingSender | undefined
  /** Hashes a blob of this store after a client has reported wrong bytes. */
  readonly recheck?: ((digest: Digest) => Promise<void>) | undefined
  /** Fetches an intact copy of a blob that this store has dropped as damaged. */
  readonly repair?: ((ref: BlobRef, signal: AbortSignal) => Promise<unknown>) | undefined
  /** Returns the bucket's presigner, if this node has a bucket that the client might reach. */
  readonly presignerFor?: ((request: IncomingMessage) => Presigner | undefined) | undefined
  readonly log: Logger
}

/**
 * Answers `/cas/<hex>`, `/cas/sha256/<ab>/<hex>`, each also with `.chunks` for the chunk list of the blob,
 * `/ac/<hex>` and `POST /cas/batch`; resolves false, having touched nothing, for any other URL.
 */
export function casRoutes(
  deps: Deps,
): (request: IncomingMessage, response: ServerResponse) => Promise<boolean> {
  const withCompressor = { ...deps, compressor: new BlobCompressor() }
  return async (request, response) => {
    const path = (request.url ?? '').split('?', 1)[0] ?? ''
    if (!path.startsWith('/cas/') && !path.startsWith('/ac/')) return false
    try {
      await answer(withCompressor, request, response, path)
    } catch (error) {
      const refusal = error instanceof MeshError ? REFUSALS[error.code] : undefined
      if (error instanceof MeshError && refusal !== undefined && !response.headersSent)
        refuse(response, refusal.status, error.message, refusal.headers)
      else {
        // Too late for an error status; only a broken connection tells the client that the body is incomplete.
        if (!response.destroyed) deps.log.debug({ err: error, path }, 'answer was cut off')
        response.destroy()
      }
    }
    return true
  }
}

const TRY_LATER = { status: 503, headers: { 'retry-after': String(RETRY_AFTER_S) } } as const

/** HTTP responses for the errors that are reported to clients. Other errors are internal. */
const REFUSALS: Readonly<
  Partial<
    Record<
      ErrorCode,
      { readonly status: number; readonly headers?: Readonly<Record<string, string>> }
    >
  >
> = {
  MESH0210: { status: 400 },
  MESH0211: { status: 413, headers: { connection: 'close' } },
  MESH0501: TRY_LATER,
  MESH0503: TRY_LATER,
}

async function answer(
  deps: Deps & { readonly compressor: BlobCompressor },
  request: IncomingMessage,
  response: ServerResponse,
  path: string,
): Promise<void> {
  if (path === '/cas/batch') {
    if (request.method !== 'POST')
      refuse(response, 405, 'POST a list of digests', { allow: 'POST' })
    else await sendBatch(deps, request, response)
    return
  }
  if (request.method !== 'GET' && request.method !== 'HEAD') {
    refuse(response, 405, READ_ONLY_MESSAGE, { allow: 'GET, HEAD' })
    return
  }
  const isList = path.startsWith('/cas/') && path.endsWith(LIST_ENDING)
  const digest = digestOf(isList ? path.slice(0, -LIST_ENDING.length) : path)
  if (digest === undefined) refuse(response, 400, 'expected 64 lower-case hex digits')
  else if (isList) await sendChunkList(deps.chunks, request, response, digest)
  else if (path.startsWith('/ac/')) await sendResult(deps.actions, request, response, digest)
  else {
    // A client sends `no-cache` if the bytes that it received did not match the digest.
    if (/\bno-cache\b/i.test(request.headers['cache-control'] ?? '')) await deps.recheck?.(digest)
    await sendBlob(deps, request, response, digest)
  }
}

/** Parses the digest from a URL path. No other part of the URL is ever used in a file path. */
function digestOf(path: string): Digest | undefined {
  const [folder, hex] = [path.slice(0, -DIGEST_CHARS), path.slice(-DIGEST_CHARS)]
  const isKnown =
    folder === '/cas/' || folder === '/ac/' || folder === `/cas/sha256/${hex.slice(0, 2)}/`
  return isKnown && isDigest(hex) ? hex : undefined
}

async function sendBlob(
  deps: Deps & { readonly compressor: BlobCompressor },
  request: IncomingMessage,
  response: ServerResponse,
  digest: Digest,
): Promise<void> {
  const etag = `"${digest}"`
  const isUnchanged = matchesEtag(request.headers['if-none-match'], etag)
  const willRead = request.method === 'GET' && !isUnchanged
  const hot = willRead ? deps.hot?.get(digest) : undefined
  const sizeBytes = hot?.byteLength ?? (await deps.store.sizeOf(digest, { willRead }))
  if (sizeBytes === undefined) {
    refuse(response, 404, 'not here')
    return
  }
  if (isUnchanged) {
    response.writeHead(304, blobHeaders(etag)).end()
    return
  }
  const ifRange = request.headers['if-range']
  const range =
    ifRange === undefined || ifRange === etag
      ? parseRange(request.headers.range, sizeBytes)
      : undefined
  if (range === 'unsatisfiable') {
    refuse(response, 416, 'the range begins beyond the end', {
      'content-range': `bytes */${sizeBytes}`,
    })
    return
  }
  const { start, end } = range ?? { start: 0, end: sizeBytes }
  const status = range === undefined ? 200 : 206
  const headers = blobHeaders(etag)
  headers['content-length'] = end - start
  if (range !== undefined) headers['content-range'] = `bytes ${start}-${end - 1}/${sizeBytes}`
  if (request.method === 'HEAD') {
    const isAsked = request.headers[WHOLE_TREE_HEADER] !== undefined
    if (isAsked && (await deps.listings?.hasWhole({ digest, size: sizeBytes })) === false)
      refuse(response, 404, 'not all of it is here')
    else response.writeHead(status, headers).end()
    return
  }
  const presigner = presignerOf(deps, request)
  const places =
    presigner && (await presigner.ofBlob(digest, { offsetBytes: start, lengthBytes: end - start }))
  if (places !== undefined) return sendPlaces(response, places)
  const isSmall = range === undefined && isSentWhole(request, sizeBytes)
  const whole = hot ?? (isSmall ? await deps.store.read(digest, sizeBytes) : undefined)
  if (hot !== undefined) deps.onHotHit?.(end - start)
  else if (whole !== undefined) deps.hot?.offer(digest, whole)
  // Compress only blobs below the chunking threshold; larger blobs are transferred in chunks.
  const isPacked = range === undefined && unpacks(request) && sizeBytes <= CHUNKED_BYTES_MIN
  const shared =
    isPacked && whole === undefined && verifies(request)
      ? await sharedPackOf(deps.store, digest)
      : undefined
  const body =
    shared ??
    (isPacked
      ? await deps.compressor.pack(
          sizeBytes,
          async () => whole ?? deps.store.read(digest, sizeBytes),
        )
      : undefined)
  if (body !== undefined) {
    const encoding = { 'content-encoding': 'zstd', 'content-length': body.byteLength }
    response.writeHead(200, { ...headers, ...encoding, etag: `W/${etag}` }).end(body)
    return
  }
  if (whole?.byteLength === sizeBytes) {
    response.writeHead(status, headers).end(isSmall ? whole : whole.subarray(start, end))
    return
  }
  await using reader = await openFor(
    deps,
    response,
    { digest, size: sizeBytes },
    { offsetBytes: start, lengthBytes: end - start },
  )
  if (reader?.sizeBytes !== sizeBytes) {
    refuse(response, 404, 'not here')
    return
  }
  response.writeHead(status, headers)
  if (reader.pour === undefined) for await (const bytes of reader) await write(response, bytes)
  else await reader.pour((bytes) => writeAndFlush(response, bytes))
  response.end()
}

/** Returns a local blob as a zstd frame that other readers get too. A frame is hardly larger than data that does not shrink. */
async function sharedPackOf(store: ReadableStore, digest: Digest): Promise<Uint8Array | undefined> {
  const packed = store.pack?.([digest], {
    format: 'zstd',
    fits: ({ size }) => size <= CHUNKED_BYTES_MIN,
  })
  for await (const { bytes, doubtful } of packed?.packs ?? [])
    if (doubtful.length === 0) return bytes
  return undefined
}

const isSentWhole = (request: IncomingMessage, sizeBytes: number): boolean =>
  sizeBytes <= WHOLE_FOR_NODES_BYTES_MAX ||
  (sizeBytes <= SMALL_BLOB_BYTES_MAX && !verifies(request))

const blobHeaders = (etag: string): OutgoingHttpHeaders => ({
  'accept-ranges': 'bytes',
  'cache-control': FOR_EVER,
  'content-type': 'application/octet-stream',
  vary: 'accept-encoding',
  etag,
})

function openFor(
  { store, repair }: Deps,
  response: ServerResponse,
  ref: BlobRef,
  range: BlobRange,
): Promise<BlobReader | undefined> {
  if (verifies(response.req)) return store.open(ref.digest, range)
  const fetch = async (): Promise<unknown> =>
    repair?.(ref, abortOnDisconnect(response)).catch((error: unknown) => {
      if (!hasCode(error, 'MESH0501')) throw error
    })
  return openVerified({ store, fetch }, ref, range)
}

/** Returns whether the client verifies digests itself. */
const verifies = ({ headers }: IncomingMessage): boolean =>
  headers[CLIENT_VERIFIES_HEADER] !== undefined

const presignerOf = (deps: Deps, request: IncomingMessage): Presigner | undefined =>
  request.headers[ACCEPTS_PRESIGNED_HEADER] === undefined ? undefined : deps.presignerFor?.(request)

function sendPlaces(response: ServerResponse, places: PresignedRanges): void {
  const headers = { 'cache-control': 'no-store', 'content-type': 'application/cbor' }
  response.writeHead(PRESIGNED_RANGES_STATUS, headers).end(encodeObject(PresignedRanges, places))
}

async function sendResult(
  actions: Deps['actions'],
  request: IncomingMessage,
  response: ServerResponse,
  action: Digest,
): Promise<void> {
  const found = await actions.find(action)
  if (found === undefined) {
    refuse(response, 404, 'no result')
    return
  }
  const bytes = encodeSignedResult(found)
  // Not immutable: a cached result may be replaced by a newer result of the same action.
  response.writeHead(200, {
    'cache-control': 'no-cache',
    'content-type': 'application/cbor',
    'content-length': bytes.byteLength,
  })
  response.end(request.method === 'GET' ? bytes : undefined)
}

/** Sends a blob's chunk list, which is as immutable as the blob. */
async function sendChunkList(
  chunks: Deps['chunks'],
  request: IncomingMessage,
  response: ServerResponse,
  blob: Digest,
): Promise<void> {
  const bytes = await chunks?.encodedListOf(blob)
  if (bytes === undefined) {
    refuse(response, 404, 'no chunk list')
    return
  }
  response.writeHead(200, {
    'cache-control': FOR_EVER,
    'content-type': 'application/cbor',
    'content-length': bytes.byteLength,
  })
  response.end(request.method === 'GET' ? bytes : undefined)
}

/** Sends [digest, u64 size, bytes] for each small stored blob, and on request for descendant listings. */
async function sendBatch(
  deps: Deps,
  request: IncomingMessage,
  response: ServerResponse,
): Promise<void> {
  if (Number(request.headers['content-length'] ?? 0) > BATCH_REQUEST_BYTES_MAX) {
    refuse(response, 413, `at most ${BATCH_REQUEST_BYTES_MAX} bytes`, { connection: 'close' })
    return
  }
  const digests = decodeBatchRequest(await collectBytes(request, BATCH_REQUEST_BYTES_MAX))
  const header = request.headers[BASE_TREES_HEADER]
  const below =
    typeof header === 'string' ? deps.listings?.below(digests, decodeBaseTrees(header)) : undefined
  const presigner = presignerOf(deps, request)
  const places = presigner && (await presigner.ofBatch(digests))
  if (places !== undefined) return sendPlaces(response, places)
  const isPacked = unpacks(request)
  response.writeHead(200, {
    'cache-control': 'no-store',
    'content-type': 'application/octet-stream',
    ...(isPacked ? { 'content-encoding': 'zstd' } : {}),
  })
  // Send the requested blobs first, so that the client does not switch sources during a long tree walk.
  const options = {
    fits: ({ size }: BlobRef): boolean => size <= SMALL_BLOB_BYTES_MAX,
    isCompressed: isPacked,
    isVerifiedByReceiver: verifies(request),
  }
  let isEmpty = true
  for (const pieces of [
    streamBatch(deps.store, digests, options),
    below && encodeBlobs(below, isPacked),
  ])
    for await (const piece of pieces ?? []) {
      isEmpty = false
      await write(response, piece)
    }
  // A zstd stream has at least one frame.
  response.end(isPacked && isEmpty ? await compressWithZstd(new Uint8Array()) : undefined)
}

/** Writes with backpressure. Rejects if the client has disconnected. */
async function write(response: ServerResponse, bytes: Uint8Array): Promise<void> {
  if (response.destroyed) throw new Error('the reader left')
  if (response.write(bytes)) return
  const left = new AbortController()
  const onClose = (): void => left.abort(new Error('the reader left'))
  response.once('close', onClose)
  try {
    await once(response, 'drain', { signal: left.signal })
  } finally {
    response.off('close', onClose)
  }
}

function refuse(
  response: ServerResponse,
  status: number,
  text: string,
  headers: Readonly<Record<string, string>> = {},
): void {
  const body = Buffer.from(`${text}\n`)
  response.writeHead(status, {
    'cache-control': 'no-store',
    'content-type': 'text/plain; charset=utf-8',
    'content-length': body.byteLength,
    ...headers,
  })
  response.end(body)
}

const unpacks = ({ headers }: IncomingMessage): boolean =>
  /\bzstd\b(?! *; *q=0(?:\.0*)? *(?:,|$))/.test(headers['accept-encoding'] ?? '')

export function matchesEtag(header: string | undefined, etag: string): boolean {
  return (
    header !== undefined &&
    header.split(',').some((one) => one.trim().replace(/^W\//, '') === etag || one.trim() === '*')
  )
}

/** Parses one range, `end` exclusive. A missing, multiple or invalid range means the whole blob (RFC 9110): undefined. */
function parseRange(
  header: string | undefined,
  sizeBytes: number,
): { readonly start: number; readonly end: number } | 'unsatisfiable' | undefined {
  // Ignore Range for an empty blob, so that caching proxies that request slices still get it.
  if (sizeBytes === 0) return undefined
  const match = /^bytes=(\d*)-(\d*)$/.exec(header ?? '')
  const [, first = '', last = ''] = match ?? []
  if (first === '' && last === '') return undefined
  if (first === '') {
    const length = Math.min(Number(last), sizeBytes)
    return length === 0 ? 'unsatisfiable' : { start: sizeBytes - length, end: sizeBytes }
  }
  const start = Number(first)
  const end = last === '' ? sizeBytes : Math.min(Number(last) + 1, sizeBytes)
  if (start >= sizeBytes) return 'unsatisfiable'
  return start < end ? { start, end } : undefined
}
