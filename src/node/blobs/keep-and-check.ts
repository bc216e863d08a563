/** Handles the coordinator's calls to retain blobs and to verify them. */
import { MeshError } from '../../base/errors.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import type { BlobLeases } from '../../store/retention/leases.ts'
import { OBJECT_BYTES_MAX } from '../../wire/codec/cbor.ts'
import { Hasher, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import { blobOf, decodeTree, type Entry } from '../../wire/core/tree.ts'
import type {
  NodeRpcCall,
  CheckEntriesResponse,
  CallStatus,
} from '../../wire/work/work-messages.ts'

/** How long blobs are retained if the coordinator does not renew its request. */
const KEEP_MS = 2 * 3600_000

export type RetentionStore = Pick<FsBlobStore, 'open' | 'read' | 'suspect' | 'leases' | 'pins'>

/** Updates the set of blobs retained for the coordinator whose peer ID is `owner`. */
export function keepBlobs(
  leases: Pick<BlobLeases, 'hold' | 'renew' | 'change'>,
  owner: string,
  { base, add, remove }: Extract<NodeRpcCall, { method: 'keep' }>,
): CallStatus {
  const isKept =
    base === null
      ? leases.hold(owner, add, KEEP_MS)
      : leases.renew(owner, base, KEEP_MS) &&
        ((add.length === 0 && remove.length === 0) ||
          leases.change(owner, { add, remove }, KEEP_MS))
  return { ok: isKept, bytes: 0, message: isKept ? '' : 'the set here is another one, or full' }
}

/**
 * Returns the entries that are complete in the store. Reads every byte, since an indexed blob may be missing or
 * corrupt, and reports such blobs to the store.
 */
export async function checkBlobs(
  store: Pick<RetentionStore, 'open' | 'read' | 'suspect'>,
  entries: readonly Entry[],
  signal: AbortSignal,
): Promise<CheckEntriesResponse> {
  const held: Digest[] = []
  const known = new Map<Digest, boolean>()
  for (const entry of entries) {
    const blob = blobOf(entry)
    if (blob !== undefined && (await isWhole(store, entry, known, signal))) held.push(blob.digest)
  }
  return { held }
}

/** Returns whether all blobs of the entry are intact. `known` caches the result for each blob. */
async function isWhole(
  store: Pick<RetentionStore, 'open' | 'read' | 'suspect'>,
  entry: Entry,
  known: Map<Digest, boolean>,
  signal: AbortSignal,
): Promise<boolean> {
  const open: Entry[] = [entry]
  for (let next = open.pop(); next !== undefined; next = open.pop()) {
    const blob = blobOf(next)
    if (blob === undefined) continue
    signal.throwIfAborted()
    const before = known.get(blob.digest)
    const isFine = before ?? (await isUndamaged(store, blob, signal))
    known.set(blob.digest, isFine)
    if (!isFine) {
      store.suspect(blob.digest)
      return false
    }
    if (next.kind !== 'dir') continue
    const bytes = await store.read(blob.digest, OBJECT_BYTES_MAX)
    if (bytes === undefined) return false
    for (const { entry: child } of decodeTree(bytes)) open.push(child)
  }
  return true
}

async function isUndamaged(
  store: Pick<RetentionStore, 'open'>,
  { digest, size }: BlobRef,
  signal: AbortSignal,
): Promise<boolean> {
  try {
    const reader = await store.open(digest)
    if (reader === undefined) return false
    await using opened = reader
    if (opened.sizeBytes !== size) return false
    const hasher = new Hasher()
    for await (const bytes of opened) {
      signal.throwIfAborted()
      hasher.update(bytes)
    }
    return hasher.digest() === digest
  } catch (error) {
    if (error instanceof MeshError && error.code === 'MESH0502') return false
    throw error
  }
}
