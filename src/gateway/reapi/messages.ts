/** Conversions between mesh's types and common messages of the Remote Execution API, version 2. */
import { MeshError } from '../../base/errors.ts'
import { EMPTY_DIGEST, isDigest, type BlobRef } from '../../wire/core/digest.ts'
import { encode, set, type Field, type Message } from '../grpc/protobuf.ts'
import * as proto from './fields.ts'

export const REAPI_PACKAGE = 'build.bazel.remote.execution.v2'
export const OPERATIONS_SERVICE = 'google.longrunning.Operations'
/** The one digest function of the mesh. */
export const SHA256 = proto.DIGEST_FUNCTION.sha256

/** The instance name is the first field of each request that has one. */
export const INSTANCE_NAME_FIELD = proto.EXECUTE_REQUEST.instanceName

const EMPTY: BlobRef = { digest: EMPTY_DIGEST, size: 0 }

/** Returns `request`, or throws MESH0210 if it names another digest function, whose hashes may look like SHA-256. */
export function requireSha256(
  request: Message,
  fields: { readonly digestFunction: Field<number> },
): Message {
  const named = request.get(fields.digestFunction)
  if (named === 0 || named === SHA256) return request
  const [known] = Object.entries(proto.DIGEST_FUNCTION).find(([, value]) => value === named) ?? []
  const name = known?.toUpperCase() ?? named
  throw new MeshError('MESH0210', `digest_function is ${name}; this server has SHA256 only`)
}

/** Converts a `Digest` message. An absent digest stands for the empty blob. Throws MESH0210. */
export function blobRefOfDigest(digest: Message | undefined): BlobRef {
  const [hash, size] = [
    digest?.get(proto.DIGEST.hash) ?? '',
    digest?.get(proto.DIGEST.sizeBytes) ?? 0,
  ]
  return hash === '' && size === 0 ? EMPTY : parseRef(hash, size)
}

/** Validates a hash and size as a blob reference. Throws MESH0210. */
export function parseRef(hash: string, size: number): BlobRef {
  const digest = hash.toLowerCase()
  if (isDigest(digest) && Number.isSafeInteger(size) && size >= 0) return { digest, size }
  throw new MeshError('MESH0210', `${hash}/${size} is no sha256 with a size`)
}

export const digestMessage = ({ digest, size }: BlobRef): Uint8Array =>
  encode(set(proto.DIGEST.hash, digest), set(proto.DIGEST.sizeBytes, size))

export const anyMessage = (type: string, value: Uint8Array): Uint8Array =>
  encode(set(proto.ANY.typeUrl, `type.googleapis.com/${type}`), set(proto.ANY.value, value))
