/** Which tests without a time of their own stay on this machine. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { because } from '../../../src/compile/local/local-reason.ts'
import { LocalCompileLimiter } from '../../../src/compile/build/local-cpus.ts'
import { isTooShortForMesh, ShortTests } from '../../../src/compile/testing/short-tests.ts'
import { ManualClock } from '../../node/manual-clock.ts'

const unknown = { words: ['cases', 'new'] }

function setUp(signal: AbortSignal, ...times: number[]) {
  const clock = new ManualClock()
  const limiter = new LocalCompileLimiter({ total: 1 })
  const shorts = new ShortTests(
    clock,
    times.map((ms) => ({ words: ['cases', String(ms)], ms })),
    limiter,
  )
  const isKept = async (one: { words: string[]; ms?: number } = unknown) => {
    using cpu = await shorts.cpuFor(one, signal)
    return cpu !== undefined
  }
  return { clock, limiter, shorts, isKept }
}

test('short tests: three of a program keep its next one here, until a long one raises the mean', async (t) => {
  const { shorts, isKept } = setUp(t.signal, 10, 20)
  assert.equal(await isKept(), false)
  shorts.ended(unknown, 30, 'remote')
  assert.equal(await isKept(), true)
  assert.equal(await isKept({ words: ['other'] }), false)
  assert.equal(await isKept({ ...unknown, ms: 500 }), false)
  shorts.ended(unknown, 400, 'local')
  assert.equal(await isKept(), false)
})

test('short tests: they go to the mesh while a long test holds the local CPUs', async (t) => {
  const { clock, limiter, shorts, isKept } = setUp(t.signal, 10, 10, 10)
  const held = limiter.take()
  const waiting = isKept()
  clock.step(1_000)
  clock.step(1_000)
  assert.equal(await waiting, false)
  assert.equal(await isKept(), false)
  held[Symbol.dispose]()
  shorts.ended({ words: ['long'] }, 5_000, 'local')
  assert.equal(await isKept(), true)
})

test('short tests: a suite stays here if all that could leave is known to be brief', () => {
  assert(
    isTooShortForMesh([{ ms: 900 }, { ms: 900 }, { ms: 60_000, localReason: because('fixture') }]),
  )
  assert(!isTooShortForMesh([{ ms: 900 }, { ms: 1_200 }]))
  assert(!isTooShortForMesh([{ ms: 200 }, {}]))
})
