/** What the root learns from the reports of nodes and builds, and when it forgets that. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { FallbackTally } from '../../src/node/coordinator/fleet/fallback-tally.ts'
import { HealthReports } from '../../src/node/coordinator/fleet/health-reports.ts'
import { HealthReporter } from '../../src/node/machine/health-reporter.ts'
import { NodeHealth } from '../../src/wire/api/node-health.ts'
import { peerOf } from '../scheduler/samples.ts'
import { turnOver } from '../store/support.ts'
import { tasksOn } from '../support/tasks.ts'
import { ManualClock } from './manual-clock.ts'

test('health: the root lists a failing task until it recovers, or its node falls silent', async () => {
  const clock = new ManualClock()
  using tasks = tasksOn(clock)
  const reports = new HealthReports(clock)
  const reporter = new HealthReporter({
    tasks,
    spaceMonitor: { now: { state: 'ok', note: '' } },
    outdated: { problems: () => [] },
    self: { name: 'w1', peerId: peerOf('w1') },
    ask: async (_path, body) => reports.take('w1', NodeHealth.parse(JSON.parse(body))),
  })
  const listedAfter = async (ms: number): Promise<string[]> => {
    await turnOver()
    clock.step(ms)
    await turnOver()
    reporter.beat()
    return reports.failingTasks().map(({ node, task }) => `${node} ${task}`)
  }
  tasks.run('sweep', () => Promise.reject(new Error('long '.repeat(1_000))))
  assert.deepEqual(await listedAfter(1_000), [])
  assert.deepEqual(await listedAfter(2_000), ['w1 sweep'])
  clock.step(20_000)
  assert.deepEqual(reports.failingTasks(), [])
  assert.deepEqual(await listedAfter(0), ['w1 sweep'])
  tasks.run('sweep', async () => undefined)
  assert.deepEqual(await listedAfter(8_000), [])
})

test('health: each fallback counts once, and is recent for an hour', () => {
  const clock = new ManualClock()
  const tally = new FallbackTally(clock)
  for (const unavailable of [3, 5, 4, 5]) tally.take({ build: 'a', counts: { unavailable } })
  clock.step(59 * 60_000)
  tally.take({ build: 'b', counts: { unavailable: 1, failed: 2 } })
  assert.deepEqual(tally.lastHour(), { unavailable: 6, failed: 2 })
  clock.step(60_000)
  assert.deepEqual(tally.lastHour(), { unavailable: 1, failed: 2 })
  assert.deepEqual(tally.total, { unavailable: 6, failed: 2 })
})
