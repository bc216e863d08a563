/** Only peers that exceed their share of the main thread's time are delayed. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { PeerTimeBudgets } from '../../../src/node/links/peer-time-budgets.ts'
import { StepClock, turnOver } from '../../store/support.ts'

const SHARE = { perSecond: 250, burst: 100 }

/** Returns time shares on a fake clock. `work` adds CPU time, and `stand` adds paused time. */
function open(weightOf?: (key: string) => number) {
  const clock = new StepClock()
  let workedMs = 0
  let stoodMs = 0
  const timeBudgets = new PeerTimeBudgets(
    { clock, exactMs: () => workedMs + stoodMs, threadMs: () => workedMs },
    SHARE,
    weightOf,
  )
  const work = (ms: number): void => void (workedMs += ms)
  const stand = (ms: number): void => void (stoodMs += ms)
  return { clock, timeBudgets, work, stand }
}

test('peer-time-budgets: a peer is charged for the microtasks of its event loop turn, but not for later turns', async () => {
  const { timeBudgets, work } = open()
  timeBudgets.begin('a')
  work(40)
  void Promise.resolve()
    .then(() => work(40))
    .then(() => Promise.resolve())
    .then(() => work(70))
  // Work in the same turn is charged to the first peer.
  timeBudgets.begin('b')
  assert.equal(timeBudgets.waitMs('a'), 0, 'nobody pays before the work is done')
  await turnOver()
  work(1000)
  await turnOver()
  assert.equal(timeBudgets.waitMs('a'), (51 * 1000) / 250)
  assert.equal(timeBudgets.waitMs('b'), 0)
})

test('peer-time-budgets: if the process is suspended, the peer being served is charged only 50 ms of main-thread time', async () => {
  const { timeBudgets, work, stand } = open()
  timeBudgets.begin('a')
  work(99)
  stand(60_000)
  await turnOver()
  assert.equal(timeBudgets.waitMs('a'), (50 * 1000) / 250)
})

test('peer-time-budgets: a peer with budget runs next, and one over budget waits for it to refill', async () => {
  const { clock, timeBudgets, work } = open()
  const turns: string[] = []
  const take = (key: string, ms: number): Promise<void> =>
    new Promise((resolve) =>
      timeBudgets.next(key, () => {
        turns.push(key)
        work(ms)
        resolve()
      }),
    )
  await take('a', 200)
  await turnOver()
  const second = take('a', 0)
  await take('b', 1)
  clock.step(403)
  await turnOver()
  assert.deepEqual(turns, ['a', 'b'])
  clock.step(1)
  await second
  assert.deepEqual(turns, ['a', 'b', 'a'])
})

test("peer-time-budgets: a peer's budget of main-thread time scales with its weight, and its throttling delay is capped", async () => {
  const { timeBudgets, work } = open((key) => (key === 'relay' ? 3 : 1))
  for (const key of ['relay', 'leaf']) {
    timeBudgets.begin(key)
    work(297)
    await turnOver()
  }
  assert.equal(timeBudgets.waitMs('relay'), 0)
  assert.equal(timeBudgets.waitMs('leaf'), (198 * 1000) / 250)
  timeBudgets.forgive('leaf', 198)
  assert.equal(timeBudgets.waitMs('leaf'), 0)
  timeBudgets.begin('leaf')
  work(1_000_000)
  await turnOver()
  assert.equal(timeBudgets.waitMs('leaf'), 5_000)
})
