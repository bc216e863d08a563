/** Encodes where and when an action ran as `ExecutedActionMetadata`, from which clients report durations. */
import { encode, set } from '../grpc/protobuf.ts'
import type { JobOutcome } from '../../jobs/port.ts'
import * as proto from './fields.ts'

export function metadataOf(
  queuedMs: number,
  { node, attempt }: Pick<JobOutcome, 'node' | 'attempt'>,
): Uint8Array {
  if (attempt === undefined) return encode()
  const startedMs = Date.parse(attempt.startedAt)
  const endedMs = Math.max(startedMs, Date.parse(attempt.endedAt ?? attempt.startedAt))
  const { fetch = 0, upload = 0, build = endedMs - startedMs - fetch - upload } = attempt.phases
  const builtMs = endedMs - upload
  const readyMs = builtMs - build
  // Count back from the end, because the attempt may first have been queued on its worker.
  const beganMs = readyMs - fetch
  return encode(
    set(proto.EXECUTED_ACTION_METADATA.worker, node ?? ''),
    set(proto.EXECUTED_ACTION_METADATA.queuedTimestamp, timestamp(Math.min(beganMs, queuedMs))),
    set(proto.EXECUTED_ACTION_METADATA.workerStartTimestamp, timestamp(beganMs)),
    set(proto.EXECUTED_ACTION_METADATA.workerCompletedTimestamp, timestamp(endedMs)),
    set(proto.EXECUTED_ACTION_METADATA.inputFetchStartTimestamp, timestamp(beganMs)),
    set(proto.EXECUTED_ACTION_METADATA.inputFetchCompletedTimestamp, timestamp(readyMs)),
    set(proto.EXECUTED_ACTION_METADATA.executionStartTimestamp, timestamp(readyMs)),
    set(proto.EXECUTED_ACTION_METADATA.executionCompletedTimestamp, timestamp(builtMs)),
    set(proto.EXECUTED_ACTION_METADATA.outputUploadStartTimestamp, timestamp(builtMs)),
    set(proto.EXECUTED_ACTION_METADATA.outputUploadCompletedTimestamp, timestamp(endedMs)),
  )
}

const timestamp = (ms: number): Uint8Array =>
  encode(
    set(proto.TIMESTAMP.seconds, Math.floor(ms / 1000)),
    set(proto.TIMESTAMP.nanos, (ms % 1000) * 1e6),
  )
