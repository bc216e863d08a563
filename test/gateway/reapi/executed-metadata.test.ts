/** The times that clients show for an action. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { Message } from '../../../src/gateway/grpc/protobuf.ts'
import { metadataOf } from '../../../src/gateway/reapi/executed-metadata.ts'
import type { AttemptView } from '../../../src/wire/api/api.ts'
import { EMPTY_DIGEST } from '../../../src/wire/core/digest.ts'
import * as proto from '../../../src/gateway/reapi/fields.ts'

const at = (ms: number): string => new Date(ms).toISOString()

/** Returns the timestamps of an attempt's metadata in milliseconds. */
function timesOf(attempt: Pick<AttemptView, 'startedAt' | 'endedAt' | 'phases'>): number[] {
  const ran: AttemptView = {
    id: 'a1',
    n: 1,
    node: 'w1',
    host: 'h',
    arch: 'x64',
    platform: 'linux',
    environment: 'namespace',
    action: EMPTY_DIGEST,
    state: 'done' as const,
    usage: null,
    error: null,
    exitCode: 0,
    ...attempt,
  }
  const metadata = new Message(metadataOf(1_000, { node: ran.node, attempt: ran }))
  assert.equal(metadata.get(proto.EXECUTED_ACTION_METADATA.worker), 'w1')
  return [
    proto.EXECUTED_ACTION_METADATA.queuedTimestamp,
    proto.EXECUTED_ACTION_METADATA.workerStartTimestamp,
    proto.EXECUTED_ACTION_METADATA.executionStartTimestamp,
    proto.EXECUTED_ACTION_METADATA.executionCompletedTimestamp,
    proto.EXECUTED_ACTION_METADATA.outputUploadCompletedTimestamp,
  ].map((field) => {
    const time = metadata.get(field)
    assert(time !== undefined)
    return time.get(proto.TIMESTAMP.seconds) * 1000 + time.get(proto.TIMESTAMP.nanos) / 1e6
  })
}

test('reapi: execution metadata has the queue, fetch, run and upload times', () => {
  const phases = { fetch: 200, build: 2_500, upload: 300 }
  assert.deepEqual(
    timesOf({ startedAt: at(1_100), endedAt: at(9_000), phases }),
    [1_000, 6_000, 6_200, 8_700, 9_000],
  )
  // Without phases, the whole attempt counts as execution time.
  assert.deepEqual(
    timesOf({ startedAt: at(1_100), endedAt: at(9_000), phases: {} }),
    [1_000, 1_100, 1_100, 9_000, 9_000],
  )
})
