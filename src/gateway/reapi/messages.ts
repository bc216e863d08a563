/**
 * The messages of the Remote Execution API, version 2, as far as they are read or written here, and those of Google that
 * it uses. Names and numbers are those of remote_execution.proto.
 */
import { MeshError } from '../../base/errors.ts'
import { EMPTY_DIGEST, isDigest, type BlobRef } from '../../wire/core/digest.ts'
import {
  bool,
  bytes,
  encode,
  int,
  part,
  parts,
  manyParts,
  set,
  text,
  texts,
  type Field,
  type Message,
} from '../grpc/protobuf.ts'

export const API = 'build.bazel.remote.execution.v2'
export const OPERATIONS = 'google.longrunning.Operations'
/** The one digest function of the mesh. */
export const SHA256 = 1

/** The instance name is the first field of each request that has one. */
export const INSTANCE = text(1)

const DIGEST = { hash: text(1), sizeBytes: int(2) }
export const DURATION = { seconds: int(1), nanos: int(2) }
export const ANY = { typeUrl: text(1), value: bytes(2) }
export const STATUS_MESSAGE = { code: int(1), message: text(2), details: parts(3) }
export const PRECONDITION_FAILURE = { violations: parts(1) }
export const VIOLATION = { type: text(1), subject: text(2), description: text(3) }

export const ACTION = {
  command: part(1),
  inputRoot: part(2),
  timeout: part(6),
  doNotCache: bool(7),
  platform: part(10),
}
export const COMMAND = {
  arguments: texts(1),
  environment: parts(2),
  outputFiles: texts(3),
  outputDirectories: texts(4),
  platform: part(5),
  workingDirectory: text(6),
  outputPaths: texts(7),
  outputNodeProperties: texts(8),
  outputDirectoryFormat: int(9),
}
export const DIRECTORY_FORMAT = { tree: 0, directory: 1, both: 2 } as const
/** Of platforms, and variables of the environment. */
export const PAIR = { name: text(1), value: text(2) }
export const PLATFORM = { properties: parts(1) }

export const DIRECTORY = {
  files: parts(1),
  directories: parts(2),
  symlinks: parts(3),
  properties: part(5),
}
export const FILE_NODE = {
  name: text(1),
  digest: part(2),
  isExecutable: bool(4),
  properties: part(6),
}
export const DIRECTORY_NODE = { name: text(1), digest: part(2) }
export const SYMLINK_NODE = { name: text(1), target: text(2), properties: part(4) }
export const NODE_PROPERTIES = { named: parts(1), mtime: part(2), unixMode: part(3) }
/** `google.protobuf.UInt32Value`. */
export const NUMBER = { value: int(1) }
export const TREE = { root: part(1), children: parts(2) }

export const ACTION_RESULT = {
  outputFiles: parts(2),
  outputDirectories: parts(3),
  exitCode: int(4),
  stdoutRaw: bytes(5),
  stdoutDigest: part(6),
  stderrRaw: bytes(7),
  stderrDigest: part(8),
  metadata: part(9),
  outputFileSymlinks: parts(10),
  outputDirectorySymlinks: parts(11),
  outputSymlinks: parts(12),
}
export const OUTPUT_FILE = { path: text(1), digest: part(2), isExecutable: bool(4) }
export const OUTPUT_DIRECTORY = { path: text(1), treeDigest: part(3), rootDigest: part(5) }
export const OUTPUT_SYMLINK = { path: text(1), target: text(2) }
export const EXECUTED = {
  worker: text(1),
  queued: part(2),
  workerStart: part(3),
  workerCompleted: part(4),
  inputFetchStart: part(5),
  inputFetchCompleted: part(6),
  executionStart: part(7),
  executionCompleted: part(8),
  outputUploadStart: part(9),
  outputUploadCompleted: part(10),
}

export const EXECUTE = {
  skipCacheLookup: bool(3),
  action: part(6),
  policy: part(7),
  digestFunction: int(9),
}
export const EXECUTION_POLICY = { priority: int(1) }
export const EXECUTE_RESPONSE = {
  result: part(1),
  isCached: bool(2),
  status: part(3),
  message: text(5),
}
export const OPERATION_METADATA = { stage: int(1), action: part(2) }
export const STAGE = { unknown: 0, queued: 2, executing: 3, completed: 4 } as const
export const OPERATION = { name: text(1), metadata: part(2), isDone: bool(3), response: part(5) }
/** Asks for an operation: to wait for it, to get it, to cancel it. */
export const OPERATION_NAME = { name: text(1) }

export const GET_ACTION_RESULT = { action: part(2), digestFunction: int(6) }
export const UPDATE_ACTION_RESULT = { action: part(2), result: part(3), digestFunction: int(5) }

export const FIND_MISSING = { digests: manyParts(2), digestFunction: int(3) }
export const FIND_MISSING_ANSWER = { missing: parts(2) }
export const BATCH_UPDATE = { requests: parts(2), digestFunction: int(5) }
export const COMPRESSOR = { identity: 0, zstd: 1 } as const
export const BATCH_UPDATE_ONE = { digest: part(1), data: bytes(2), compressor: int(3) }
export const BATCH_UPDATE_ANSWER = { responses: parts(1) }
export const BATCH_UPDATE_DONE = { digest: part(1), status: part(2) }
export const BATCH_READ = { digests: parts(2), digestFunction: int(4) }
export const BATCH_READ_ANSWER = { responses: parts(1) }
export const BATCH_READ_DONE = { digest: part(1), data: bytes(2), status: part(3) }
export const GET_TREE = {
  root: part(2),
  pageSize: int(3),
  pageToken: text(4),
  digestFunction: int(5),
}
export const GET_TREE_ANSWER = { directories: parts(1), nextPageToken: text(2) }

export const CAPABILITIES = { cache: part(1), execution: part(2), low: part(4), high: part(5) }
export const CACHE_CAPABILITIES = {
  digestFunction: int(1),
  update: part(2),
  priority: part(3),
  batchBytesMax: int(4),
  absoluteSymlinks: int(5),
  compressor: int(6),
  batchCompressor: int(7),
}
export const UPDATE_CAPABILITIES = { isEnabled: bool(1) }
export const PRIORITY_CAPABILITIES = { ranges: parts(1) }
export const PRIORITY_RANGE = { min: int(1), max: int(2) }
export const EXECUTION_CAPABILITIES = {
  digestFunction: int(1),
  isEnabled: bool(2),
  priority: part(3),
  digestFunctions: int(5),
}
export const VERSION = { major: int(1), minor: int(2) }

export const READ = { resource: text(1), offset: int(2), limit: int(3) }
export const READ_ANSWER = { data: bytes(10) }
export const WRITE = { resource: text(1), offset: int(2), isLast: bool(3), data: bytes(10) }
export const WRITE_ANSWER = { committedBytes: int(1) }
export const QUERY_WRITE = { resource: text(1) }
export const QUERY_WRITE_ANSWER = { committedBytes: int(1), isComplete: bool(2) }

const EMPTY: BlobRef = { digest: EMPTY_DIGEST, size: 0 }

const DIGEST_FUNCTIONS =
  'SHA256 SHA1 MD5 VSO SHA384 SHA512 MURMUR3 SHA256TREE BLAKE3 GITSHA1'.split(' ')

/** Returns the request. Throws MESH0210 where it names another digest function, whose hashes may look the same. */
export function withSha256(
  request: Message,
  fields: { readonly digestFunction: Field<number> },
): Message {
  const named = request.get(fields.digestFunction)
  if (named === 0 || named === SHA256) return request
  const name = DIGEST_FUNCTIONS[named - 1] ?? named
  throw new MeshError('MESH0210', `digest_function is ${name}; this server has SHA256 only`)
}

/** An absent digest means no bytes, as for an empty file. Throws MESH0210. */
export function refOf(digest: Message | undefined): BlobRef {
  const [hash, size] = [digest?.get(DIGEST.hash) ?? '', digest?.get(DIGEST.sizeBytes) ?? 0]
  return hash === '' && size === 0 ? EMPTY : parseRef(hash, size)
}

/** Throws MESH0210. */
export function parseRef(hash: string, size: number): BlobRef {
  const digest = hash.toLowerCase()
  if (isDigest(digest) && Number.isSafeInteger(size) && size >= 0) return { digest, size }
  throw new MeshError('MESH0210', `${hash}/${size} is no sha256 with a size`)
}

export const digestMessage = ({ digest, size }: BlobRef): Uint8Array =>
  encode(set(DIGEST.hash, digest), set(DIGEST.sizeBytes, size))

export const anyMessage = (type: string, value: Uint8Array): Uint8Array =>
  encode(set(ANY.typeUrl, `type.googleapis.com/${type}`), set(ANY.value, value))
