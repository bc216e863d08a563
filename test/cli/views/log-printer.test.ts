/** Records of a log as lines of JSON. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { logPrinter } from '../../../src/cli/views/log-printer.ts'
import { JobView } from '../../../src/wire/api/api.ts'
import { SILENT } from '../silent-output.ts'

test('log-printer: a UTF-8 character split across two records is decoded correctly', async () => {
  const texts: string[] = []
  const write = async (line: string | Uint8Array) => void texts.push(JSON.parse(String(line)).text)
  const job = JobView.parse({
    id: 'j',
    request: 'r',
    name: 'a',
    key: null,
    state: 'done',
    cached: true,
    attempts: [],
    rewinds: 0,
  })
  const printer = logPrinter(
    { stdout: { ...SILENT, write } },
    { job, attempt: undefined },
    { isJson: true, hasTimes: false, isRaw: false },
  )
  const euro = Buffer.from('a€')
  for (const [stream, bytes] of [
    ['stdout', euro.subarray(0, 2)],
    ['stderr', Buffer.from('b')],
    ['stdout', euro.subarray(2)],
  ] as const)
    await printer.print({ atMs: 0, stream, bytes, endBytes: null })
  assert.deepEqual(texts, ['a', 'b', '€'])
})
