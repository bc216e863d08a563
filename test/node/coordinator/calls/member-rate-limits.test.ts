/** The coordinator rate-limits each member's queries and submissions, without affecting other members. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { MeshError } from '../../../../src/base/errors.ts'
import { MemberRateLimits } from '../../../../src/node/coordinator/calls/member-rate-limits.ts'
import { derivation, requestWire } from '../../../scheduler/samples.ts'
import { StepClock, turnOver } from '../../../store/support.ts'

function open() {
  const clock = new StepClock()
  let workedMs = 0
  const rateLimits = new MemberRateLimits({
    clock,
    exactMs: () => workedMs,
    threadMs: () => workedMs,
  })
  /** Simulates a query that takes `ms` to process. */
  const ask = async (user: string, ms: number): Promise<void> => {
    rateLimits.begin({ user })
    workedMs += ms
    await turnOver()
  }
  return { clock, rateLimits, ask }
}

const refusal = (hint: string, message: RegExp) => (error: unknown) => {
  assert(error instanceof MeshError)
  assert.equal(error.code, 'MESH0605')
  assert.match(error.message, message)
  assert.deepEqual(error.hints, [hint])
  return true
}

test('member-rate-limits: a member over its query budget gets a retry time, under any of its user names', async () => {
  const { clock, ask } = open()
  for (let count = 0; count < 8; count++) await ask('mallory/local', 600)
  await ask('mallory/local', 750)
  await assert.rejects(
    ask('mallory/shared', 1),
    refusal('ask again in 5 s', /^the queries of mallory take too much time$/),
  )
  await ask('mallory-2', 1)
  clock.step(5_000)
  await assert.rejects(ask('mallory', 1), refusal('ask again in 1 s', /mallory/))
  clock.step(600)
  await ask('mallory', 1)
})

test('member-rate-limits: live updates for a member over the query rate limit are delayed instead of rejected', async () => {
  const { clock, rateLimits, ask } = open()
  await ask('mallory', 5_500)
  let isTold = false
  const telling = rateLimits.turn({ user: 'mallory' }).then(() => (isTold = true))
  await rateLimits.turn({ user: 'ann' })
  clock.step(4_999)
  await turnOver()
  assert.equal(isTold, false)
  clock.step(1)
  await telling
})

test('member-rate-limits: submissions are rate-limited by size', () => {
  const { clock, rateLimits } = open()
  const text = 'x'.repeat(100 * 1024)
  const big = Array.from({ length: 160 }, (_, at) => derivation(`d${at}`, { args: [text] }))
  const request = requestWire('big', big)
  const mallory = { user: 'mallory' }
  let count = 0
  const submitAll = (): void => {
    for (;;) {
      rateLimits.submits(mallory, request)
      count += 1
    }
  }
  assert.throws(submitAll, refusal('ask again in 83 s', /^mallory submits too much$/))
  assert.equal(count, 66)
  rateLimits.submits({ user: 'ann' }, request)
  clock.step(83_000)
  assert.throws(submitAll, refusal('ask again in 125 s', /mallory/))
  assert.equal(count, 67)
})

test('member-rate-limits: a small graph is charged for the unknown fields that go into the journal', () => {
  const bytes = new Uint8Array(16 * 1024 ** 2)
  const submitMany = (hasUnknownFields: boolean): void => {
    const { rateLimits } = open()
    const request = {
      ...requestWire('r', [derivation('a')]),
      submitted: { bytes, hasUnknownFields },
    }
    for (let count = 0; count < 65; count++) rateLimits.submits({ user: 'mallory' }, request)
  }
  submitMany(false)
  assert.throws(() => submitMany(true), { code: 'MESH0605', message: 'mallory submits too much' })
})
