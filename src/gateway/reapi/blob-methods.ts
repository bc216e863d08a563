/** The Remote Execution API's CAS and ByteStream services, backed directly by the blob store. */
import { Readable } from 'node:stream'
import { hasCode } from '../../base/errors.ts'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import type { Uploads } from '../../store/uploads.ts'
import { openVerified } from '../../store/verified-blob.ts'
import { EMPTY_DIGEST, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import { lazyRepeatedField, encodeWithoutCopy, encode, Message, set } from '../grpc/protobuf.ts'
import type { Call, Method } from '../grpc/server.ts'
import { GrpcError, grpcErrorOf, STATUS } from '../grpc/status.ts'
import { readUnaryRequest, unary } from '../grpc/unary.ts'
import { ZstdBlobCodec } from './zstd-blob-codec.ts'
import {
  REAPI_PACKAGE,
  digestMessage,
  INSTANCE_NAME_FIELD,
  blobRefOfDigest,
  requireSha256,
} from './messages.ts'
import { parseReadResourceName } from './resource-name.ts'
import { DIRECTORY_BYTES_MAX, findMissingBlobs } from './stored-blobs.ts'
import { queryWriteStatus, byteStreamWrite } from './stream-uploads.ts'
import * as proto from './fields.ts'

/** Maximum total size of a batch. Clients accept messages of up to 4 MiB. */
export const CAS_BATCH_BYTES_MAX = 4 * 1024 * 1024 - 64 * 1024
const AT_ONCE = 64
const DIRECTORIES_PER_MESSAGE = 500
/** Maximum chunk size of a streamed response, below the message limit of clients. */
const PIECE_BYTES_MAX = 1024 * 1024

export interface CasBackend {
  readonly store: BlobStore
  /** Fetches a blob from any node; returns false if none has it. Throws MESH0501. */
  obtain(
    digest: Digest,
    options: { readonly size: number | undefined; readonly isTree: boolean },
    signal: AbortSignal,
  ): Promise<boolean>
  /**
   * Fetches blobs from other endpoints, since a load balancer spreads one client's calls, and action outputs from any
   * node. Returns false if it fetched none.
   */
  gather(refs: readonly BlobRef[]): Promise<boolean>
}

/** The blobs that one client may read and write. */
export interface ClientCasAccess extends Pick<CasBackend, 'obtain' | 'gather'> {
  readonly store: Pick<BlobStore, 'sizeOf' | 'missing' | 'open' | 'put'>
  /** Selects the absent blobs that count as present, because `obtain` can supply them. */
  readonly findDeferred?: (absent: readonly BlobRef[]) => Promise<ReadonlySet<BlobRef>>
}

type ReadBlobs = Pick<ClientCasAccess, 'store' | 'obtain' | 'gather'>

interface Packing extends ClientCasAccess {
  readonly zstdCodec: ZstdBlobCodec
}

/** Returns the gRPC methods for blobs. `blobsOf` selects the blobs for a call's instance name. */
export function blobMethods(
  blobsOf: (call: Call, instance: string) => Promise<ClientCasAccess>,
  uploads: Uploads,
): [path: string, Method][] {
  const cas = `/${REAPI_PACKAGE}.ContentAddressableStorage`
  const zstdCodec = new ZstdBlobCodec()
  const packingOf: PackingOf = async (call, instance) => ({
    ...(await blobsOf(call, instance)),
    zstdCodec,
  })
  const batch = (
    answer: (blobs: Packing, request: Message, signal: AbortSignal) => Promise<Uint8Array>,
  ): Method =>
    unary(async (request, call) =>
      answer(await packingOf(call, request.get(INSTANCE_NAME_FIELD)), request, call.signal),
    )
  return [
    [`${cas}/FindMissingBlobs`, batch(findMissing)],
    [`${cas}/BatchUpdateBlobs`, batch(updateBatch)],
    [`${cas}/BatchReadBlobs`, batch(readBatch)],
    [`${cas}/GetTree`, (call) => getTree(packingOf, call)],
    ['/google.bytestream.ByteStream/Read', (call) => read(packingOf, call)],
    [
      '/google.bytestream.ByteStream/Write',
      (call) => byteStreamWrite({ uploads, zstdCodec, blobsOf }, call),
    ],
    [
      '/google.bytestream.ByteStream/QueryWriteStatus',
      unary((request, call) => queryWriteStatus({ uploads, zstdCodec, blobsOf }, request, call)),
    ],
  ]
}

type PackingOf = (call: Call, instance: string) => Promise<Packing>

async function findMissing(blobs: ClientCasAccess, request: Message): Promise<Uint8Array> {
  const refs = requireSha256(request, proto.FIND_MISSING_BLOBS_REQUEST)
    .get(lazyRepeatedField(proto.FIND_MISSING_BLOBS_REQUEST.blobDigests))
    .map(blobRefOfDigest)
    .toArray()
  const absent = await findUnavailableBlobs(blobs, refs)
  return encode(
    set(proto.FIND_MISSING_BLOBS_RESPONSE.missingBlobDigests, absent.map(digestMessage)),
  )
}

/** Returns the blobs that the store still lacks after trying to fetch them from other nodes. */
export async function findUnavailableBlobs(
  blobs: ClientCasAccess,
  refs: readonly BlobRef[],
): Promise<BlobRef[]> {
  const unstored = await findMissingBlobs(blobs.store, refs)
  const deferred = await blobs.findDeferred?.(unstored)
  const absent = unstored.filter((ref) => deferred?.has(ref) !== true)
  return absent.length > 0 && (await blobs.gather(absent))
    ? findMissingBlobs(blobs.store, absent)
    : absent
}

const statusMessage = (error: unknown): Uint8Array => {
  const { status, message } = grpcErrorOf(error)
  return encode(set(proto.STATUS.code, status), set(proto.STATUS.message, message))
}
/** The OK status. Some clients require a status even on success. */
const OK = encode()

async function updateBatch(
  { store, zstdCodec }: Packing,
  request: Message,
  signal: AbortSignal,
): Promise<Uint8Array> {
  const responses = await mapLimited(
    requireSha256(request, proto.BATCH_UPDATE_BLOBS_REQUEST).get(
      proto.BATCH_UPDATE_BLOBS_REQUEST.requests,
    ),
    AT_ONCE,
    async (one) => {
      const ref = blobRefOfDigest(one.get(proto.BATCH_UPDATE_BLOBS_REQUEST_REQUEST.digest))
      let status: Uint8Array = OK
      try {
        const compressor = one.get(proto.BATCH_UPDATE_BLOBS_REQUEST_REQUEST.compressor)
        const data = one.get(proto.BATCH_UPDATE_BLOBS_REQUEST_REQUEST.data)
        if (compressor === proto.COMPRESSOR.zstd)
          await store.put(zstdCodec.unpacked(Readable.from([data]), ref, signal), ref)
        else if (compressor === proto.COMPRESSOR.identity) await store.put(data, ref)
        else
          throw new GrpcError(
            STATUS.invalidArgument,
            `the compressor ${compressor} is not known here, only zstd (${proto.COMPRESSOR.zstd}) is`,
          )
      } catch (error) {
        status = statusMessage(error)
      }
      return encode(
        set(proto.BATCH_UPDATE_BLOBS_RESPONSE_RESPONSE.digest, digestMessage(ref)),
        set(proto.BATCH_UPDATE_BLOBS_RESPONSE_RESPONSE.status, status),
      )
    },
  )
  return encode(set(proto.BATCH_UPDATE_BLOBS_RESPONSE.responses, responses))
}

/** Implements BatchReadBlobs. Responses are uncompressed, which all clients must accept. */
async function readBatch(
  blobs: ReadBlobs,
  request: Message,
  signal: AbortSignal,
): Promise<Uint8Array> {
  const refs = requireSha256(request, proto.BATCH_READ_BLOBS_REQUEST)
    .get(proto.BATCH_READ_BLOBS_REQUEST.digests)
    .map(blobRefOfDigest)
  const sizeBytes = refs.reduce((sum, { size }) => sum + size, 0)
  if (sizeBytes > CAS_BATCH_BYTES_MAX)
    throw new GrpcError(
      STATUS.invalidArgument,
      `the blobs have ${sizeBytes} bytes, at most ${CAS_BATCH_BYTES_MAX} are read at once`,
    )
  const responses = await mapLimited(refs, AT_ONCE, async (ref) => {
    const digest = set(proto.BATCH_READ_BLOBS_RESPONSE_RESPONSE.digest, digestMessage(ref))
    try {
      const data = await readWholeBlob(blobs, ref, signal)
      return encode(
        digest,
        set(proto.BATCH_READ_BLOBS_RESPONSE_RESPONSE.data, data),
        set(proto.BATCH_READ_BLOBS_RESPONSE_RESPONSE.status, OK),
      )
    } catch (error) {
      return encode(
        digest,
        set(proto.BATCH_READ_BLOBS_RESPONSE_RESPONSE.status, statusMessage(error)),
      )
    }
  })
  return encode(set(proto.BATCH_READ_BLOBS_RESPONSE.responses, responses))
}

/** Reads a small blob, fetching it if needed. Throws if no node has it. */
export async function readWholeBlob(
  blobs: ReadBlobs,
  ref: BlobRef,
  signal: AbortSignal,
): Promise<Uint8Array> {
  if (ref.digest === EMPTY_DIGEST) return new Uint8Array()
  return await collectBytes(await openBlob(blobs, ref, {}, signal), DIRECTORY_BYTES_MAX)
}

async function openBlob(
  blobs: ReadBlobs,
  { digest, size }: BlobRef,
  range: { readonly offsetBytes?: number; readonly lengthBytes?: number },
  signal: AbortSignal,
): Promise<AsyncIterable<Uint8Array>> {
  const fetch = (): Promise<boolean> => blobs.obtain(digest, { size, isTree: false }, signal)
  const reader = await openVerified({ store: blobs.store, fetch }, { digest, size }, range)
  if (reader !== undefined) return damageAsAbsence(reader)
  throw new GrpcError(STATUS.notFound, `no node has ${digest}/${size}`)
}

/** Reports a corrupt blob, which the store has dropped, as NOT_FOUND, so that the client rebuilds or uploads it. */
async function* damageAsAbsence(reader: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
  try {
    yield* reader
  } catch (error) {
    if (!hasCode(error, 'MESH0502')) throw error
    throw new GrpcError(STATUS.notFound, grpcErrorOf(error).message)
  }
}

/** Implements GetTree. A page token is the number of directories before that page. */
async function* getTree(packingOf: PackingOf, call: Call): AsyncGenerator<Uint8Array> {
  const request = requireSha256(await readUnaryRequest(call), proto.GET_TREE_REQUEST)
  const blobs = await packingOf(call, request.get(INSTANCE_NAME_FIELD))
  const [asked, token] = [
    request.get(proto.GET_TREE_REQUEST.pageSize),
    request.get(proto.GET_TREE_REQUEST.pageToken),
  ]
  if (asked < 0 || !/^\d{0,15}$/.test(token))
    throw new GrpcError(
      STATUS.invalidArgument,
      `page_size is ${asked} and page_token ${JSON.stringify(token)}; take the token from an earlier page`,
    )
  const pageSize = Math.min(asked || DIRECTORIES_PER_MESSAGE, DIRECTORIES_PER_MESSAGE)
  let page: Uint8Array[] = []
  let pageBytes = 0
  let count = 0
  for await (const bytes of directoriesBelow(
    blobs,
    blobRefOfDigest(request.get(proto.GET_TREE_REQUEST.rootDigest)),
    call.signal,
  )) {
    if (
      page.length === pageSize ||
      (page.length > 0 && pageBytes + bytes.byteLength > CAS_BATCH_BYTES_MAX)
    ) {
      yield encode(
        set(proto.GET_TREE_RESPONSE.directories, page),
        set(proto.GET_TREE_RESPONSE.nextPageToken, String(count)),
      )
      page = []
      pageBytes = 0
    }
    if (count++ < Number(token)) continue
    page.push(bytes)
    pageBytes += bytes.byteLength
  }
  yield encode(set(proto.GET_TREE_RESPONSE.directories, page))
}

/** Yields each directory of a tree once. Skips missing ones, as the API requires, but throws for a missing root. */
async function* directoriesBelow(
  blobs: ReadBlobs,
  root: BlobRef,
  signal: AbortSignal,
): AsyncGenerator<Uint8Array> {
  const found = new Map([[root.digest, root]])
  for (const ref of found.values()) {
    const bytes = await readWholeBlob(blobs, ref, signal).catch((error: unknown) => {
      if (ref === root || grpcErrorOf(error).status !== STATUS.notFound) throw error
    })
    if (bytes === undefined) continue
    yield bytes
    for (const node of new Message(bytes).get(proto.DIRECTORY.directories)) {
      const child = blobRefOfDigest(node.get(proto.DIRECTORY_NODE.digest))
      if (!found.has(child.digest)) found.set(child.digest, child)
    }
  }
}

async function* read(packingOf: PackingOf, call: Call): AsyncGenerator<readonly Uint8Array[]> {
  const request = await readUnaryRequest(call)
  const {
    instance,
    blob: ref,
    isCompressed,
  } = parseReadResourceName(request.get(proto.READ_REQUEST.resourceName))
  const blobs = await packingOf(call, instance)
  const [offset, limit] = [
    request.get(proto.READ_REQUEST.readOffset),
    request.get(proto.READ_REQUEST.readLimit),
  ]
  if (limit < 0) throw new GrpcError(STATUS.invalidArgument, `a limit of ${limit} bytes`)
  if (offset < 0 || offset > ref.size)
    throw new GrpcError(STATUS.outOfRange, `byte ${offset} of a blob with ${ref.size}`)
  if (isCompressed && limit > 0)
    throw new GrpcError(
      STATUS.invalidArgument,
      `a compressed blob is read to its end, not up to a limit of ${limit} bytes`,
    )
  if (ref.digest === EMPTY_DIGEST && !isCompressed) return
  const range = { offsetBytes: offset, ...(limit === 0 ? {} : { lengthBytes: limit }) }
  const bytes =
    ref.digest === EMPTY_DIGEST ? Readable.from([]) : await openBlob(blobs, ref, range, call.signal)
  const pieces = isCompressed
    ? blobs.zstdCodec.packed(bytes, ref.size - offset, call.signal)
    : bytes
  for await (const piece of pieces)
    for (let at = 0; at < piece.byteLength; at += PIECE_BYTES_MAX)
      yield encodeWithoutCopy(proto.READ_RESPONSE.data, piece.subarray(at, at + PIECE_BYTES_MAX))
}
