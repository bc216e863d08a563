/** A worker's requests for inputs on a job stream. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { InputRequests } from '../../../src/node/direct/input-requests.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { turnOver } from '../../store/support.ts'
import { ManualClock } from '../manual-clock.ts'

const refsOf = (length: number, size: number) =>
  Array.from({ length }, (_, at) => ({ digest: sha256(`${size} ${at}`), size }))

function open() {
  const counts: number[] = []
  const clock = new ManualClock()
  const requests = new InputRequests({
    clock,
    send: (_, refs) => void counts.push(refs.length),
    async store() {},
  })
  return { counts, clock, requests }
}

test('input requests: 1,500 headers of two jobs take two messages, for which both jobs wait', async () => {
  const { counts, requests } = open()
  const ended: number[] = []
  for (const id of [1, 2]) void requests.ask(id, refsOf(1_500, 100)).then(() => ended.push(id))
  requests.take([])
  await turnOver()
  assert.deepEqual([counts, ended], [[1_024, 476], []])
  requests.take([])
  await turnOver()
  assert.deepEqual(ended, [1, 2])
})

test('input requests: large files and more than 32 MiB are left out, and a closed stream ends the wait', async () => {
  const { counts, requests } = open()
  const asking = requests.ask(1, [...refsOf(1, 2 ** 20 + 1), ...refsOf(40, 2 ** 20)])
  requests.close()
  await Promise.all([asking, requests.ask(2, refsOf(1, 1))])
  assert.deepEqual(
    counts,
    Array.from({ length: 16 }, () => 2),
  )
})

test('input requests: a client cannot store more than was asked for, or hold a job forever', async () => {
  const { clock, requests } = open()
  assert.throws(() => requests.take([]), { code: 'MESH0210' })
  const asking = requests.ask(1, refsOf(1, 10))
  assert.throws(() => requests.take([new Uint8Array(11)]), { code: 'MESH0210' })
  clock.step(60_000)
  await asking
})
