/** Validates chunk lists received from untrusted sources. */
import { messageOf } from '../../base/errors.ts'
import { decodeChunkList, type ChunkList } from '../../wire/blobs/chunk-list.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { SourceError } from '../blob-source.ts'

/** Throws SourceError unless the bytes are a valid chunk list for `digest`. */
export function parseReceivedChunkList(digest: Digest, bytes: Uint8Array): ChunkList {
  let list: ChunkList
  try {
    list = decodeChunkList(bytes)
  } catch (error) {
    throw new SourceError('wrong', `sent what is no chunk list: ${messageOf(error)}`, {
      cause: error,
    })
  }
  if (list.digest !== digest) throw new SourceError('wrong', 'sent the chunk list of another blob')
  return list
}
