/**
 * Parses ByteStream resource names: `[instance/]blobs/HASH/SIZE` or `compressed-blobs/zstd/HASH/SIZE`, prefixed with
 * `uploads/ID/` for uploads.
 */
import type { BlobRef } from '../../wire/core/digest.ts'
import { GrpcError, STATUS } from '../grpc/status.ts'
import { parseRef } from './messages.ts'

/** Pattern of the blob part. An arbitrary instance name may precede it, and ignored metadata may follow. */
const BLOB = String.raw`(?:blobs|compressed-blobs\/([^/]+))\/([0-9a-f]{64})\/(\d{1,15})`
const READ = new RegExp(String.raw`(?:^|\/)${BLOB}$`, 'i')
const WRITE = new RegExp(String.raw`(?:^|\/)uploads\/[^/]+\/${BLOB}(?:\/|$)`, 'i')

interface NamedBlob {
  readonly instance: string
  /** Digest and size are those of the bytes without compression. */
  readonly blob: BlobRef
  readonly isCompressed: boolean
}

function parse(name: string, form: RegExp): NamedBlob {
  const found = form.exec(name)
  const [, compressor, hash, size] = found ?? []
  if (hash === undefined)
    throw new GrpcError(
      STATUS.invalidArgument,
      `${JSON.stringify(name)} names no blob by sha256 and size`,
    )
  if (compressor !== undefined && compressor !== 'zstd')
    throw new GrpcError(
      STATUS.invalidArgument,
      `blobs are compressed with zstd here, not with ${JSON.stringify(compressor)}`,
    )
  const instance = name.slice(0, found?.index)
  return { instance, blob: parseRef(hash, Number(size)), isCompressed: compressor !== undefined }
}

export const parseReadResourceName = (name: string): NamedBlob => parse(name, READ)
export const parseWriteResourceName = (name: string): NamedBlob => parse(name, WRITE)
