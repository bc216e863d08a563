/** Tests the limits on the number and size of unfinished requests, of which one member may use half. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import {
  admissionRefusalOf,
  UNFINISHED_REQUESTS_MAX,
  UNFINISHED_WEIGHT_MAX,
} from '../../../src/scheduler/state/admission-limits.ts'
import {
  makeOpenRequest,
  makeRequest,
  makeRequestInPieces,
} from '../../../src/scheduler/state/make-request.ts'
import { derivation, requestWire } from '../samples.ts'
import { World } from '../world.ts'
import { FINISHED_STEPS_MAX } from '../../../src/scheduler/state/request-history.ts'
import { graphMemoryWeight } from '../../../src/wire/jobs/graph-weight.ts'

const one = (user: string) => requestWire('one', [derivation('a')], { user })
const kept = (user: string, count: number, weight = 1) =>
  Array.from({ length: count }, () => ({ state: 'active' as const, weight, wire: { user } }))
const HALF = UNFINISHED_REQUESTS_MAX / 2

test('admission-limits: a member may use half of the request limit, across all its user names', () => {
  const flood = [...kept('mallory', HALF / 2), ...kept('mallory/a', HALF / 4)]
  assert.equal(
    admissionRefusalOf([...flood, ...kept('mallory/b', HALF / 4 - 1)], one('mallory')),
    undefined,
  )
  const full = [...flood, ...kept('mallory/b', HALF / 4)]
  assert.match(
    admissionRefusalOf(full, one('mallory/c')) ?? '',
    /^mallory has 5000 unfinished requests/,
  )
  assert.equal(admissionRefusalOf(full, one('mallory-2')), undefined)
  const all = [...full, ...kept('ann', HALF / 2), ...kept('bob', HALF / 2)]
  assert.match(admissionRefusalOf(all, one('eve')) ?? '', /^all members together have 10000 /)
  const done = { state: 'done' as const, weight: 1, wire: { user: 'bob' } }
  assert.equal(admissionRefusalOf([...all.slice(1), done], one('eve')), undefined)
})

test('admission-limits: a member may use half of the job limit, across all its requests', () => {
  const half = UNFINISHED_WEIGHT_MAX / 2
  assert.equal(admissionRefusalOf(kept('mallory', 1, half - 1), one('mallory')), undefined)
  const full = kept('mallory', 1, half)
  assert.match(
    admissionRefusalOf(full, one('mallory')) ?? '',
    /^with this request mallory would have 125001 unfinished jobs, and one member may have 125000$/,
  )
  assert.equal(admissionRefusalOf(full, one('ann')), undefined)
  assert.match(
    admissionRefusalOf([...full, ...kept('ann', 1, half)], one('eve')) ?? '',
    /^with this request there would be 250001 /,
  )
})

test("admission-limits: arguments, variables, inputs, variants and extensions count towards a request's size", () => {
  const text = 'x'.repeat(40 * 1024)
  const plain = derivation('a')
  const heavy = [
    derivation('a', { args: [text] }),
    { ...plain, env: { TEXT: text } },
    derivation('a', { sources: Array.from({ length: 205 }, (_, at) => String(at)) }),
    derivation('a', { variants: [{ host: 'any', args: [text] }] }),
    derivation('a', { tools: [text] }),
    derivation('a', { urls: [text] }),
    { ...plain, extensions: { optional: { later: text } } },
  ]
  for (const each of heavy)
    assert.equal(
      graphMemoryWeight(requestWire('r', [plain, each]).graph),
      1 + 11,
      JSON.stringify(each),
    )
})

test('admission-limits: the bytes of unknown fields have no weight, so they stay out of memory', () => {
  const submitted = { bytes: new Uint8Array(1), hasUnknownFields: true }
  for (const make of [makeRequest, makeOpenRequest, makeRequestInPieces])
    assert.equal(make({ ...one('ann'), submitted }, 1).wire.submitted, undefined)
})

test('admission-limits: finished requests are evicted when their total size exceeds the limit', () => {
  const world = new World()
  const text = 'x'.repeat(100 * 1024)
  const big = (name: string) =>
    Array.from({ length: 60 }, (_, at) =>
      derivation(`${name}-${at}`, { args: Array.from({ length: 4 }, () => text) }),
    )
  for (const name of ['first', 'second']) {
    world.submit(name, big(name))
    world.cancel(name)
  }
  assert.deepEqual(
    [...world.scheduler.state.finished].map(({ wire }) => wire.graph.name),
    ['second'],
  )
  assert(world.scheduler.state.finishedWeight < FINISHED_STEPS_MAX)
})
