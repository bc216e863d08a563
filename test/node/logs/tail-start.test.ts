/** The last lines of a long log are found from its end, whatever the build has printed. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { firstRecordBoundary, findTailOffset } from '../../../src/node/logs/tail-start.ts'
import { encodeLogRecord, type LogStream } from '../../../src/wire/logs/log-record.ts'

const record = (text: string | Uint8Array, stream: LogStream = 'stdout'): Buffer =>
  Buffer.from(encodeLogRecord({ stream, atMs: 0, bytes: Buffer.from(text) }))
const LINES = Array.from({ length: 40_000 }, (_, at) => record(`line ${at} ${'x'.repeat(60)}\n`))
const LOG = Buffer.concat(LINES)

async function startOf(log: Buffer, tail: number): Promise<{ start: number; readBytes: number }> {
  let readBytes = 0
  const readAt = async (from: number, length: number): Promise<Buffer> => {
    readBytes += length
    return log.subarray(from, from + length)
  }
  const options = { view: { tail }, offsetBytes: 0, sizeBytes: log.byteLength }
  return { start: await findTailOffset(readAt, options), readBytes }
}

const boundariesOf = (records: readonly Buffer[]): Set<number> => {
  let at = 0
  return new Set(records.map(({ byteLength }) => (at += byteLength) - byteLength))
}

test('tail-start: finding the last three lines reads only the end of the log', async () => {
  const { start, readBytes } = await startOf(LOG, 3)
  assert(start > LOG.byteLength - 1024 * 1024)
  assert(boundariesOf(LINES).has(start))
  assert.equal(readBytes, 1024 * 1024)
  assert.equal((await startOf(LOG, 1_000_000)).start, 0)
})

test('tail-start: the tail includes the whole last line, even if that line started much earlier in the log', async () => {
  const log = Buffer.concat([record('begun ', 'stderr'), LOG, record('and ended\n', 'stderr')])
  assert.equal((await startOf(log, 1)).start, 0)
})

test('tail-start: build output that imitates log records is not mistaken for them', () => {
  // The forged records form a valid chain up to the end of the log.
  const forged = record(Buffer.concat([record('forged\n', 'mesh'), record('forged\n', 'mesh')]))
  const honest = Array.from({ length: 3_000 }, (_, at) => record(`honest ${at}\n`.repeat(5)))
  const records = [...honest, ...Array.from({ length: 100 }, () => forged)]
  const log = Buffer.concat(records)
  const boundaries = boundariesOf(records)
  for (const cut of [0, 1, 13, 50, 77]) {
    const start = firstRecordBoundary(log.subarray(cut))
    assert(start !== undefined && boundaries.has(cut + start))
  }
  const onlyForged = Buffer.concat(Array.from({ length: 3_000 }, () => forged))
  const start = firstRecordBoundary(onlyForged.subarray(10))
  assert(start === undefined || (start + 10) % forged.byteLength === 0)
})
