/** The two ways in which a node replicates blobs: uploading to a store node, and downloading from peers. */
import { hasCode, messageOf } from '../../base/errors.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { TooLargeError } from '../../store/disk.ts'
import { findIncompleteEntries } from '../../store/incomplete-entries.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import type { Entry } from '../../wire/core/tree.ts'
import type { OptionalWrite } from '../../wire/work/work-messages.ts'
import type { BlobTransfers } from './blobs.ts'

const ALONE_AT_ONCE = 8

export interface CopyFailure {
  /** The text for users. */
  readonly problem: string
  /** `not given` is a download that its sources have failed, and `no space` a target without room. */
  readonly cause?: 'no store' | 'missing here' | 'no source' | 'not given' | 'no space'
}

export interface FailedCopy extends CopyFailure {
  readonly entry: Entry
}

export const NO_STORE: CopyFailure = {
  problem: 'no other store node is connected',
  cause: 'no store',
}
export const MISSING_HERE: CopyFailure = {
  problem: 'this node does not have all of its blobs',
  cause: 'missing here',
}

/** Whether an upload was tried, so that another try could succeed. */
export const wasTried = ({ cause }: CopyFailure): boolean =>
  cause !== 'no store' && cause !== 'missing here'

/** Tries once to copy the entries and returns the failed ones. A rejection means that all entries failed. */
export type CopyBlobsFunction = (
  entries: readonly Entry[],
  signal: AbortSignal,
) => Promise<readonly FailedCopy[]>

export const failedCopiesOf = (entries: readonly Entry[], failure: CopyFailure): FailedCopy[] =>
  entries.map((entry) => ({ ...failure, entry }))

/** Uploads to the first store node that accepts the entries; a store node may be full or unreachable. */
export function uploadCopier(
  {
    store,
    blobs,
  }: {
    readonly store: Pick<BlobStore, 'missing' | 'read'>
    readonly blobs: Pick<BlobTransfers, 'push'>
  },
  storesOf: (signal: AbortSignal) => Promise<readonly PeerRecord[]>,
): CopyBlobsFunction {
  return async (entries, signal) => {
    const lacking = new Set(await findIncompleteEntries(store, entries))
    const absent = failedCopiesOf([...lacking], MISSING_HERE)
    const whole = entries.filter((entry) => !lacking.has(entry))
    if (whole.length === 0) return absent
    let first: CopyFailure | undefined
    for (const to of await storesOf(signal))
      try {
        await blobs.push(whole, to, signal)
        return absent
      } catch (error) {
        signal.throwIfAborted()
        first ??= { problem: `${to.name}: ${messageOf(error)}` }
      }
    return [...absent, ...failedCopiesOf(whole, first ?? NO_STORE)]
  }
}

/**
 * Downloads from `peers`, or else from any holder. A lost blob fails only the entries that contain it. Optional entries
 * that are too large together come in parts.
 */
export function downloadCopier(
  blobs: Pick<BlobTransfers, 'obtain'>,
  peers: readonly PeerRecord[],
  options: { readonly hedgeMs?: number; readonly optional?: OptionalWrite } = {},
): CopyBlobsFunction {
  const route: CopyBlobsFunction = async (entries, signal) => {
    try {
      await blobs.obtain(entries, { ...options, peers, signal })
      return []
    } catch (error) {
      signal.throwIfAborted()
      if (error instanceof TooLargeError && options.optional && entries.length > 1) {
        const half = Math.ceil(entries.length / 2)
        const failed = await route(entries.slice(0, half), signal)
        return failed.concat(await route(entries.slice(half), signal))
      }
      if (!hasCode(error, 'MESH0501', 'MESH0210', 'MESH0211'))
        return failedCopiesOf(entries, { problem: messageOf(error) })
      if (entries.length === 1)
        return failedCopiesOf(entries, { problem: messageOf(error), cause: 'not given' })
      return (await mapLimited(entries, ALONE_AT_ONCE, (entry) => route([entry], signal))).flat()
    }
  }
  return route
}
