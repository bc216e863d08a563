/**
 * Uploads by ByteStream. After a timeout, a client asks how many bytes have arrived and sends the rest. For a compressed
 * upload that number counts uncompressed bytes, and the rest is a new zstd stream.
 */
import { hasCode, messageOf } from '../../base/errors.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import type { Uploads } from '../../store/uploads.ts'
import { sha256 } from '../../wire/core/digest.ts'
import { encode, Message, set } from '../grpc/protobuf.ts'
import type { Call } from '../grpc/server.ts'
import { GrpcError, STATUS } from '../grpc/status.ts'
import type { ZstdBlobCodec } from './zstd-blob-codec.ts'
import { parseWriteResourceName } from './resource-name.ts'
import { isStored } from './stored-blobs.ts'
import * as proto from './fields.ts'

/** Minimum size of a resumable upload. Smaller blobs are resent from the start. */
const RESUMED_BYTES_MIN = 1024 * 1024

interface Deps {
  readonly uploads: Uploads
  readonly zstdCodec: ZstdBlobCodec
  readonly blobsOf: (
    call: Call,
    instance: string,
  ) => Promise<{ readonly store: Pick<BlobStore, 'sizeOf' | 'missing' | 'put'> }>
}

/** Returns an upload ID bound to the client's credentials, so that no other client can resume it. */
const idOf = (call: Call, resource: string): string =>
  sha256(`${call.headers.authorization} ${resource}`)

export async function* byteStreamWrite(
  { uploads, zstdCodec, blobsOf }: Deps,
  call: Call,
): AsyncGenerator<Uint8Array> {
  const messages = call.messages[Symbol.asyncIterator]()
  const next = async (): Promise<Message | undefined> => {
    const { done, value } = await messages.next()
    return done === true ? undefined : new Message(value)
  }
  const first = await next()
  if (first === undefined) throw new GrpcError(STATUS.invalidArgument, 'the upload has no message')
  const name = first.get(proto.WRITE_REQUEST.resourceName)
  const { instance, blob: ref, isCompressed } = parseWriteResourceName(name)
  const { store } = await blobsOf(call, instance)
  if (await isStored(store, ref)) {
    // For a compressed upload, -1 means that the blob already exists.
    yield encode(set(proto.WRITE_RESPONSE.committedSize, isCompressed ? -1 : ref.size))
    return
  }
  const startBytes = first.get(proto.WRITE_REQUEST.writeOffset)
  const position = { bytes: startBytes }
  const data = dataOf(first, next, position)
  const body = isCompressed ? zstdCodec.unpacked(data, ref, call.signal) : data
  if (ref.size >= RESUMED_BYTES_MIN)
    await uploads
      .receiveNamed({ id: idOf(call, name), ref, store }, body, startBytes)
      .catch((error: unknown) => {
        // ABORTED makes the client query the offset again. Its last query may have gone to another endpoint.
        throw hasCode(error, 'MESH0604') ? new GrpcError(STATUS.aborted, messageOf(error)) : error
      })
  else if (startBytes !== 0)
    throw new GrpcError(
      STATUS.invalidArgument,
      `a small upload begins at byte 0, and this one at ${startBytes}`,
    )
  // A blob that fits in one message is stored without streaming.
  else
    await store.put(
      !isCompressed && first.get(proto.WRITE_REQUEST.finishWrite)
        ? first.get(proto.WRITE_REQUEST.data)
        : body,
      ref,
    )
  yield encode(set(proto.WRITE_RESPONSE.committedSize, isCompressed ? position.bytes : ref.size))
}

/** Yields an upload's data and advances `position`. Throws on an early end, or a wrong offset or resource name. */
async function* dataOf(
  first: Message,
  next: () => Promise<Message | undefined>,
  position: { bytes: number },
): AsyncGenerator<Uint8Array> {
  const name = first.get(proto.WRITE_REQUEST.resourceName)
  for (let message: Message | undefined = first; ; message = await next()) {
    if (message === undefined)
      throw new GrpcError(STATUS.invalidArgument, 'the upload ended before its last message')
    const resource = message.get(proto.WRITE_REQUEST.resourceName)
    if (
      message.get(proto.WRITE_REQUEST.writeOffset) !== position.bytes ||
      (resource !== '' && resource !== name)
    )
      throw new GrpcError(
        STATUS.invalidArgument,
        `the upload goes on at byte ${message.get(proto.WRITE_REQUEST.writeOffset)} of ${resource}, not at ${position.bytes}`,
      )
    const data = message.get(proto.WRITE_REQUEST.data)
    position.bytes += data.byteLength
    yield data
    if (message.get(proto.WRITE_REQUEST.finishWrite)) return
  }
}

export async function queryWriteStatus(
  { uploads, blobsOf }: Deps,
  request: Message,
  call: Call,
): Promise<Uint8Array> {
  const name = request.get(proto.QUERY_WRITE_STATUS_REQUEST.resourceName)
  const { instance, blob: ref } = parseWriteResourceName(name)
  const { store } = await blobsOf(call, instance)
  const receivedBytes = await uploads.receivedOf(idOf(call, name))
  const isComplete = await isStored(store, ref)
  return encode(
    set(proto.QUERY_WRITE_STATUS_RESPONSE.committedSize, isComplete ? ref.size : receivedBytes),
    set(proto.QUERY_WRITE_STATUS_RESPONSE.complete, isComplete),
  )
}
