/** Handles the coordinator's calls to retain blobs and to verify them. */
import { messageOf } from '../../base/errors.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import type { BlobRetainers } from '../../store/retention/retainers.ts'
import { BlobHolder } from '../../wire/blobs/blob-holder.ts'
import { OBJECT_BYTES_MAX } from '../../wire/codec/cbor.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { blobOf, decodeTree, type Entry } from '../../wire/core/tree.ts'
import type {
  NodeRpcCall,
  CheckEntriesResponse,
  CallStatus,
} from '../../wire/work/work-messages.ts'
import { findUnconfirmed, storeHolder } from './verified-copies.ts'

/** How long blobs are retained if the coordinator does not renew its request. */
export const KEEP_MS = 2 * 3600_000

type CheckedStore = Pick<FsBlobStore, 'isListed' | 'verify' | 'peek'>
export type RetentionStore = CheckedStore & Pick<FsBlobStore, 'retainers' | 'pins' | 'saveSources'>

/** Updates a coordinator's set of retained blobs. All roots share one set, through whichever `caller` it comes. */
export function keepBlobs(
  retainers: Pick<BlobRetainers, 'hold' | 'renew' | 'change' | 'savedOf'>,
  caller: string,
  { base, add: told, remove, savesSources }: Extract<NodeRpcCall, { method: 'keep' }>,
  store?: Pick<FsBlobStore, 'saveSources'>,
): CallStatus {
  const owner = savesSources === undefined ? caller : 'root'
  const add = told.map((one) => ({
    ...one,
    holder:
      one.holder === 'downloads'
        ? 'clients'
        : BlobHolder.options.find((known) => known === one.holder),
    isSaved: one.holder === 'sources' || one.holder === 'downloads',
  }))
  const isKept =
    base === null
      ? retainers.hold(owner, add, KEEP_MS)
      : retainers.renew(owner, base, KEEP_MS) &&
        ((add.length === 0 && remove.length === 0) ||
          retainers.change(owner, { add, remove }, KEEP_MS))
  try {
    if (isKept && savesSources === true) store?.saveSources(retainers.savedOf(owner))
  } catch (error) {
    const message = messageOf(error).slice(0, 1024).toWellFormed()
    return { ok: true, bytes: 0, message, isUnsaved: true }
  }
  return { ok: isKept, bytes: 0, message: isKept ? '' : 'the set here is another one, or full' }
}

/**
 * Returns the entries that are complete in the store. Reads every byte, since an indexed blob may be missing or
 * corrupt, and drops such blobs.
 */
export async function checkBlobs(
  store: CheckedStore,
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

/** Returns whether all blobs of the entry are intact. It drops each damaged one, so that one transfer repairs them all. */
async function isWhole(
  store: CheckedStore,
  entry: Entry,
  known: Map<Digest, boolean>,
  signal: AbortSignal,
): Promise<boolean> {
  const holder = storeHolder(store, { hashedWithinMs: 0 })
  const open: Entry[] = [entry]
  let isIntact = true
  for (let next = open.pop(); next !== undefined; next = open.pop()) {
    const blob = blobOf(next)
    if (blob === undefined) continue
    signal.throwIfAborted()
    const before = known.get(blob.digest)
    const isFine = before ?? (await findUnconfirmed([blob], [holder])).length === 0
    known.set(blob.digest, isFine)
    isIntact &&= isFine
    if (!isFine || next.kind !== 'dir') continue
    const bytes = await store.peek(blob.digest, OBJECT_BYTES_MAX)
    isIntact &&= bytes !== undefined
    for (const { entry: child } of bytes ? decodeTree(bytes) : []) open.push(child)
  }
  return isIntact
}
