/** Reading a log over connections that break at any byte. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import * as fc from 'fast-check'
import { LogResumeTracker } from '../../../src/wire/logs/log-resume-tracker.ts'
import {
  encodeLogPosition,
  encodeLogRecord,
  LogDecoder,
  type LogRecord,
} from '../../../src/wire/logs/log-record.ts'
import type { LogView } from '../../../src/wire/logs/log-view.ts'

const record = fc.record({
  stream: fc.constantFrom('stdout' as const, 'stderr' as const),
  atMs: fc.nat(100),
  bytes: fc.uint8Array({ maxLength: 8 }),
})

/** Returns the log bytes that a node would send. A filtered view has a position marker after every third record. */
function sent(log: readonly LogRecord[], from: { offsetBytes: number; view: LogView }): Buffer {
  const { streams } = from.view
  const pieces: Uint8Array[] = []
  let at = 0
  for (const [index, one] of log.entries()) {
    const bytes = encodeLogRecord(one)
    at += bytes.byteLength
    if (at <= from.offsetBytes) continue
    if (streams === undefined || streams.includes(one.stream)) pieces.push(bytes)
    if (streams !== undefined && index % 3 === 2) pieces.push(encodeLogPosition(at))
  }
  return Buffer.concat(pieces)
}

const VIEWS: readonly LogView[] = [{}, { streams: ['stdout'] }]

for (const view of VIEWS)
  test(`log-resume-tracker: each record arrives exactly once, wherever connections break (${JSON.stringify(view)})`, async () => {
    await fc.assert(
      fc.property(
        fc.array(record, { maxLength: 20 }),
        fc.array(fc.nat(150), { maxLength: 6 }),
        fc.integer({ min: 1, max: 40 }),
        (log, breaks, pieceBytes) => {
          const progress = new LogResumeTracker({ offsetBytes: 0, view })
          const decoder = new LogDecoder()
          const read: LogRecord[] = []
          for (const breakAt of [...breaks, Infinity]) {
            const bytes = sent(log, progress.next()).subarray(0, breakAt)
            for (let at = 0; at < bytes.byteLength; at += pieceBytes) {
              const fresh = progress.take(bytes.subarray(at, at + pieceBytes))
              if (fresh !== undefined) read.push(...decoder.push(fresh))
            }
          }
          const wanted = log.filter(({ stream }) => view.streams?.includes(stream) ?? true)
          assert.deepEqual(
            read.map((one) => [one.stream, one.atMs, [...one.bytes]]),
            wanted.map((one) => [one.stream, one.atMs, [...one.bytes]]),
          )
          assert.equal(progress.isWithinRecord, false)
        },
      ),
    )
  })
