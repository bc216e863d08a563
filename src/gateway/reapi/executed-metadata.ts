/** Where and when an action ran, as `ExecutedActionMetadata`: clients tell the times of tests and builds by it. */
import { encode, set } from '../grpc/protobuf.ts'
import type { Ending } from '../../jobs/port.ts'
import { DURATION, EXECUTED } from './messages.ts'

export function metadataOf(
  queuedMs: number,
  { node, attempt }: Pick<Ending, 'node' | 'attempt'>,
): Uint8Array {
  if (attempt === undefined) return encode()
  const startedMs = Date.parse(attempt.startedAt)
  const endedMs = Math.max(startedMs, Date.parse(attempt.endedAt ?? attempt.startedAt))
  const { fetch = 0, upload = 0, build = endedMs - startedMs - fetch - upload } = attempt.phases
  const builtMs = endedMs - upload
  const readyMs = builtMs - build
  // An attempt may have waited at its machine for a processor first.
  const beganMs = readyMs - fetch
  return encode(
    set(EXECUTED.worker, node ?? ''),
    set(EXECUTED.queued, timestamp(Math.min(beganMs, queuedMs))),
    set(EXECUTED.workerStart, timestamp(beganMs)),
    set(EXECUTED.workerCompleted, timestamp(endedMs)),
    set(EXECUTED.inputFetchStart, timestamp(beganMs)),
    set(EXECUTED.inputFetchCompleted, timestamp(readyMs)),
    set(EXECUTED.executionStart, timestamp(readyMs)),
    set(EXECUTED.executionCompleted, timestamp(builtMs)),
    set(EXECUTED.outputUploadStart, timestamp(builtMs)),
    set(EXECUTED.outputUploadCompleted, timestamp(endedMs)),
  )
}

const timestamp = (ms: number): Uint8Array =>
  encode(set(DURATION.seconds, Math.floor(ms / 1000)), set(DURATION.nanos, (ms % 1000) * 1e6))
