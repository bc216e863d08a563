/** What `mesh slots` reads and prints; test/e2e/slots.test.ts has it against daemons. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import {
  jobCpuOverrideLine,
  nodeCpuOverrideLines,
  cpuOverrideLines,
} from '../../../src/cli/views/cpu-override-views.ts'
import type { JobView } from '../../../src/wire/api/api.ts'
import type { CpuOverridesView } from '../../../src/wire/machines/cpu-overrides.ts'
import { PEER_ID } from '../fake-daemon.ts'
import { Workplace } from '../mesh-process.ts'

// Times are formatted in the local time zone.
process.env['TZ'] = 'UTC'

const AT = '2026-05-01T10:00:00.000Z'
const MINUTE_MS = 60_000
const options = {
  style: { colour: false, unicode: true },
  width: 120,
  nowWallMs: Date.parse(AT) + MINUTE_MS,
}

const view: CpuOverridesView = {
  nodes: [
    {
      selector: 'desk-*',
      cpus: 2,
      by: 'ann',
      at: AT,
      until: '2026-05-01T10:31:00.000Z',
      reason: 'lunch',
      nodes: [{ name: 'desk-7', peerId: PEER_ID, state: 'ready', cpus: 8, busy: 5 }],
    },
  ],
  jobs: [
    {
      job: 'j-1',
      name: 'gcc',
      request: 'r-1',
      state: 'running',
      has: 8,
      cpus: 12,
      by: 'bob',
      at: AT,
    },
  ],
}

test('slots: the list shows each override with its author, expiry and current usage', () => {
  assert.deepEqual(cpuOverrideLines(view, options), [
    'NODES   SLOTS  BY     AGE  UNTIL                   NOW         REASON',
    'desk-*      2  ann  1m00s  for 30m00s (10:31 UTC)  desk-7 5/8  lunch',
    '',
    'JOB  SLOTS  HAS  STATE    BY     AGE  NAME',
    'j-1     12    8  running  bob  1m00s  gcc',
  ])
  assert.match(cpuOverrideLines({ nodes: [], jobs: [] }, options).join(), /no CPUs are set by hand/)
})

test('slots: the output names a node above its new limit, and the command to undo the override', () => {
  assert.deepEqual(nodeCpuOverrideLines('desk-*', view, options), [
    "'desk-*': 2 CPUs for builds for 30m00s (10:31 UTC)",
    '  desk-7 runs 5 now: that continues, and no new job starts until it is less',
    "End it: mesh slots 'desk-*' auto",
  ])
  const none = { ...view, nodes: view.nodes.map((order) => ({ ...order, cpus: 0 })) }
  assert.match(nodeCpuOverrideLines('desk-*', none, options)[1] ?? '', /runs 5 now: that is paused/)
  assert.deepEqual(nodeCpuOverrideLines('desk-7', { nodes: [], jobs: [] }, options), [
    'desk-7: its nodes offer their default number of CPUs again',
  ])
})

test("slots: a job's line shows its CPU override and current state", () => {
  const job: JobView = {
    id: 'j-1',
    request: 'r-1',
    name: 'gcc',
    key: null,
    state: 'waiting',
    cached: false,
    attempts: [],
    rewinds: 0,
    slots: { cpus: 12, by: 'ann', at: AT },
  }
  assert.equal(jobCpuOverrideLine(job), 'gcc (j-1) is to have 12 CPUs; it is waiting')
  const { slots: _slots, ...auto } = job
  assert.match(jobCpuOverrideLine(auto), /gets the CPUs that it requests again; it is waiting/)
})

test('slots: invalid arguments are rejected without contacting the daemon', async () => {
  using place = new Workplace()
  const wrong = async (...args: readonly string[]): Promise<string> => {
    const { code, stderr } = await place.mesh('slots', ...args)
    assert.equal(code, 2, stderr)
    return stderr
  }
  assert.match(await wrong('desk-7', 'many'), /"many": expected a number of CPUs from 0 to/)
  assert.match(await wrong('desk-7', '5000'), /expected a number of CPUs/)
  assert.match(await wrong('desk-7', '2', '--until', 'soon'), /--until/)
  assert.match(await wrong('desk-7', 'auto', '--until', '1h'), /go with a number/)
  assert.match(await wrong('desk-7', '--reason', 'why'), /go with a number/)
})
