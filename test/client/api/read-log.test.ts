/** Reading a job's log across connection failures. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { systemClock } from '../../../src/base/clock.ts'
import { MeshError } from '../../../src/base/errors.ts'
import { readLog } from '../../../src/client/api/read-log.ts'
import { encodeLogRecord, LOG_RECORD_HEAD_BYTES } from '../../../src/wire/logs/log-record.ts'

/** A clock whose timers fire immediately. */
const clock = {
  ...systemClock(),
  setTimer: (_: number, fire: () => void) => systemClock().setTimer(0, fire),
}
const recordOf = (text: string) =>
  encodeLogRecord({ stream: 'stdout', atMs: 0, bytes: Buffer.from(text) })

/** Reads a log whose requests get these responses in turn; the last response repeats. */
async function read(
  answers: readonly (Uint8Array | Error)[],
): Promise<{ text: string; offsets: string[] }> {
  const offsets: string[] = []
  const client = {
    async *stream(path: string) {
      const answer = answers[Math.min(offsets.length, answers.length - 1)]
      offsets.push(new URL(path, 'http://mesh').searchParams.get('offset') ?? '')
      if (answer instanceof Error) throw answer
      if (answer !== undefined) yield answer
      if (offsets.length < answers.length)
        throw new MeshError('MESH0505', 'the link to root closed')
    },
  }
  let text = ''
  const options = { job: 'j-1', follow: false, signal: new AbortController().signal }
  for await (const { bytes } of readLog(client, { clock }, options)) text += String(bytes)
  return { text, offsets }
}

test('read-log: reading resumes at the same offset when the root returns', async () => {
  const away = new MeshError('MESH0120', 'the root cannot be reached')
  const { text, offsets } = await read([recordOf('one'), away, away, recordOf('two')])
  assert.equal(text, 'onetwo')
  const second = String(LOG_RECORD_HEAD_BYTES + 3)
  assert.deepEqual(offsets, ['0', second, second, second])
})

test('read-log: an unreachable root fails the first read immediately, and later reads after retries', async () => {
  const away = new MeshError('MESH0120', 'the root cannot be reached')
  await assert.rejects(read([away]), away)
  await assert.rejects(read([recordOf('one'), away]), away)
})
