/** The coordinator's timeline of attempts and its load history. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { PullingNode } from '../../../../bench/scheduler/farm/pulling-nodes.ts'
import { LoadHistory } from '../../../../src/node/coordinator/driver/history.ts'
import { Timeline, type UtilizationHistory } from '../../../../src/wire/work/timeline.ts'
import { derivation } from '../../../scheduler/samples.ts'
import { turnOver } from '../../../store/support.ts'
import { Bench } from '../../owner-bench.ts'

const MINUTE_MS = 60_000

/** Starts a node that fails every job. */
function pulling(bench: Bench): PullingNode {
  const self = { peerId: 'root', name: 'root' }
  const node = new PullingNode(
    { owner: bench.owner, outcome: 'failed', messages: 'objects', cpus: 1, self },
    'ci-a',
  )
  node.start()
  return node
}

async function failAll(bench: Bench, name: string): Promise<void> {
  await bench.submit(name, [derivation(name)])
  while (bench.owner.scheduler.state.requests.values().some(({ state }) => state === 'active')) {
    bench.clock.step(10)
    await turnOver()
  }
  await bench.owner.synced()
}

test('timeline: the first response has earlier attempts, and its cursor returns only new ones', async () => {
  await using bench = await Bench.open()
  pulling(bench)
  const ask = (after = '') => bench.call(Timeline, 'GET', `/api/timeline?after=${after}`)
  await failAll(bench, 'one')
  const first = await ask()
  assert.deepEqual(
    first.bars.map(({ name, node, state }) => [name, node, state]),
    [['one', 'ci-a', 'failed']],
  )
  assert.deepEqual((await ask(first.next)).bars, [])
  await failAll(bench, 'two')
  const second = await ask(first.next)
  assert.deepEqual(
    second.bars.map(({ name }) => name),
    ['two'],
  )
  const [bar] = second.bars
  assert(bar?.toMs !== null && (bar?.toMs ?? 0) >= (bar?.fromMs ?? Infinity))
  // A cursor that is too old, or from another coordinator, returns everything.
  bench.clock.step(2 * MINUTE_MS)
  bench.owner.timeline.beat(bench.clock.nowMs())
  assert.deepEqual(
    (await ask(second.next)).bars.map(({ name }) => name),
    ['one', 'two'],
  )
  assert.equal((await bench.problem('GET', '/api/timeline?after=x')).code, 'MESH0002')
})

test('history: samples are averages over their interval, and finished jobs are counted once', () => {
  const history = new LoadHistory()
  const ended = new Map<string, number>()
  const look = (atS: number, busy: number, built: number) => {
    ended.set('built', built)
    history.take(atS * 1000, {
      cpus: { total: 4, busy },
      jobs: { running: busy, waiting: 7 },
      ended,
    })
  }
  for (const [atS, busy, built] of [
    [1, 0, 0],
    [6, 3, 5],
    [11, 4, 6],
    [16, 4, 6],
    [21, 0, 9],
  ] as const)
    look(atS, busy, built)
  const rest = { cpus: 4, waiting: 7, cached: 0, failed: 0 }
  assert.deepEqual(history.view(null), {
    v: 1,
    stepMs: 10_000,
    samples: [
      { at: 10_000, busy: 1.5, running: 1.5, built: 5, ...rest },
      { at: 20_000, busy: 4, running: 4, built: 1, ...rest },
    ],
  } satisfies UtilizationHistory)
  assert.equal(history.view('1').samples.length, 2)
  assert.equal(history.view('1440').stepMs, 240_000)
  for (const minutes of ['0', '1.5', '1441', 'x'])
    assert.throws(() => history.view(minutes), { code: 'MESH0002' })
})

test('history: only the last day is kept', () => {
  const history = new LoadHistory()
  for (let at = 0; at < 2 * 86_400; at += 60)
    history.take(at * 1000, {
      cpus: { total: 1, busy: 1 },
      jobs: { running: 1, waiting: 0 },
      ended: new Map(),
    })
  const { samples, stepMs } = history.view('1440')
  assert.equal(samples.length, 360)
  assert.equal((samples.at(-1)?.at ?? 0) - (samples[0]?.at ?? 0), 359 * stepMs)
})
