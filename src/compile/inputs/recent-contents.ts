/** The contents of recently hashed files, so that sending one needs neither a second read nor a second hash. */
import type { Digest } from '../../wire/core/digest.ts'

const BYTES_MAX = 16 * 1024 * 1024
const FILE_BYTES_MAX = 1024 * 1024

const contents = new Map<Digest, Uint8Array>()
let totalBytes = 0

export const recentContentsOf = (digest: Digest): Uint8Array | undefined => contents.get(digest)

/** The oldest contents make room. */
export function keepContents(digest: Digest, bytes: Uint8Array): void {
  if (bytes.byteLength > FILE_BYTES_MAX || contents.has(digest)) return
  contents.set(digest, bytes)
  totalBytes += bytes.byteLength
  for (const [oldest, { byteLength }] of contents) {
    if (totalBytes <= BYTES_MAX) return
    contents.delete(oldest)
    totalBytes -= byteLength
  }
}

export function forgetContents(): void {
  contents.clear()
  totalBytes = 0
}
