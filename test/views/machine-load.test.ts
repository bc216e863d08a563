/** The load of each machine in a request. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { machineLoadsOf } from '../../src/views/machine-load.ts'
import { AttemptView } from '../../src/wire/api/api.ts'

const attempt = (node: string, fromMs: number, toMs: number | null, cpuMs = 0): AttemptView =>
  AttemptView.parse({
    id: 'a',
    n: 1,
    node,
    host: node,
    arch: '',
    platform: '',
    environment: '',
    action: '0'.repeat(64),
    state: 'done',
    startedAt: new Date(fromMs).toISOString(),
    endedAt: toMs === null ? null : new Date(toMs).toISOString(),
    phases: {},
    usage: toMs === null ? null : { wallMs: toMs - fromMs, cpuMs, maxRssBytes: 0 },
    error: null,
    exitCode: null,
  })

test('machine load: time in which jobs overlap counts once, and a running job until now', () => {
  const attempts = [
    attempt('a', 90, null),
    attempt('a', 0, 40, 30),
    attempt('b', 0, 10, 80),
    attempt('a', 10, 20, 5),
    attempt('a', 30, 50, 20),
  ]
  assert.deepEqual(machineLoadsOf(attempts, 100), [
    { node: 'b', jobs: 1, cpuMs: 80, activeMs: 10 },
    { node: 'a', jobs: 4, cpuMs: 55, activeMs: 60 },
  ])
})
