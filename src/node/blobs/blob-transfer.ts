/** Handles the coordinator's calls to pull blobs from peers or push them to a store node. */
import { hasCode, messageOf } from '../../base/errors.ts'
import type { NodeRpcCall, CallStatus } from '../../wire/work/work-messages.ts'
import type { BlobTransfers } from './blobs.ts'

/** Runs the transfer. Reports a failure in the response, and throws only when aborted. */
export async function runBlobTransfer(
  blobs: BlobTransfers,
  call: Extract<NodeRpcCall, { method: 'pull' | 'push' }>,
  signal: AbortSignal,
): Promise<CallStatus> {
  try {
    if (call.method === 'push' && call.entries.length === 0) {
      await blobs.callBack(call.to)
      return { ok: true, bytes: 0, message: '' }
    }
    const bytes =
      call.method === 'pull'
        ? await blobs.pull(call.entries, call.from, { signal, optional: call.optional })
        : await blobs.push(call.entries, call.to, signal)
    return { ok: true, bytes, message: '' }
  } catch (error) {
    signal.throwIfAborted()
    const message = messageOf(error).slice(0, 4096).toWellFormed()
    return { ok: false, bytes: 0, message, ...(hasCode(error, 'MESH0503') && { lacksSpace: true }) }
  }
}
