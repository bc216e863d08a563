/** What `mesh status` calls a problem. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { statusOf } from '../../../src/node/api/status.ts'
import { topView } from '../../../src/scheduler/explain/top.ts'
import { schedulerTotals } from '../../../src/scheduler/explain/views.ts'
import { derivation, peerOf } from '../../scheduler/samples.ts'
import { World } from '../../scheduler/world.ts'
import { ManualClock } from '../manual-clock.ts'

const OWN = {
  record: { name: 'root', peerId: peerOf('root'), roles: ['root'], addresses: [], http: null },
  version: '0',
  by: {},
  store: { blobs: 0, bytes: 0, freeBytes: 0 },
  draining: false,
  drain: undefined,
  machineProblems: [],
} satisfies Parameters<typeof statusOf>[1]

async function problemsOf(
  world: World,
  isRecovering: boolean,
  brokenMachines?: number,
): Promise<readonly string[]> {
  const root = { name: 'root', peerId: peerOf('root') }
  const perSecond = { started: 0, ended: 0 }
  const answers = new Map<string, object>([
    ['/api/totals', { ...schedulerTotals(world.scheduler), root, isRecovering, brokenMachines }],
    ['/api/top', topView(world.scheduler, world.eventTime, { name: 'root', perSecond })],
  ])
  const coordinator = {
    answer: ({ path }: { path: string }) =>
      Promise.resolve({ status: 200, body: JSON.stringify(answers.get(path)) }),
    parents: () => [],
    problems: () => [],
    waiting: new Map(),
  }
  const { problems } = await statusOf({ clock: new ManualClock(), coordinator }, OWN)
  return problems
}

test('status: unsatisfiable jobs are a problem, but jobs that wait for free capacity are not', async () => {
  const world = new World()
  world.node('n1', { cpus: 1 })
  world.submit('r', [
    ...['a', 'b'].map((name) => derivation(name)),
    derivation('odd', { features: ['gpu'] }),
  ])
  world.pass(5_000)
  const [problem, ...others] = await problemsOf(world, false)
  assert.match(
    problem ?? '',
    /^1 job cannot start, for 5s: no node matches; closest is n1: .*gpu.*: mesh jobs --state waiting$/,
  )
  assert.deepEqual(others, [])
})

test('status: offline nodes are not reported as lost while the root is recovering', async () => {
  const world = new World()
  world.node('n1').down()
  assert.deepEqual(await problemsOf(world, true), [])
  assert.deepEqual(await problemsOf(world, false), ['1 node is lost: mesh nodes'])
})

test('status: a machine whose power control failed is a problem, even if its node is running', async () => {
  const world = new World()
  world.node('n1')
  assert.deepEqual(await problemsOf(world, false, 0), [])
  assert.deepEqual(await problemsOf(world, false, 1), ['1 machine is broken: mesh machine ls'])
})

test('status: an unresponsive root is reported as a problem after five seconds', async () => {
  const clock = new ManualClock()
  const coordinator = {
    answer: () => new Promise<never>(() => undefined),
    parents: () => [],
    problems: () => [],
    waiting: new Map(),
  }
  const asked = statusOf({ clock, coordinator }, OWN)
  clock.step(5_000)
  const { root, problems } = await asked
  assert.deepEqual(root, { name: null, peerId: null, connected: false })
  assert.deepEqual(problems, ['the root did not answer within 5 s'])
})

test('status: names full nodes and failing tasks, and those of this node only once', async () => {
  const failure = { task: 'blob-scrub', error: 'EIO', forMs: 5_000 }
  const totals = {
    ...schedulerTotals(new World().scheduler),
    root: { name: 'root', peerId: peerOf('root') },
    fullNodes: ['root', ...'abcdef'.split('')].map((name) => ({ name, note: 'no space' })),
    failingTasks: ['root', 'w1'].map((node) => ({ node, ...failure })),
  }
  const coordinator = {
    answer: async () => ({ status: 200, body: JSON.stringify({ ...totals, waiting: [] }) }),
    parents: () => [],
    problems: () => [],
    waiting: new Map(),
  }
  const own = { ...OWN, failingTasks: [{ node: 'root', ...failure }] }
  assert.deepEqual((await statusOf({ clock: new ManualClock(), coordinator }, own)).problems, [
    ...'abcde'.split('').map((name) => `${name} is full: no space`),
    '1 further node is full: mesh nodes',
    'the background task blob-scrub on root has been failing for 5s: EIO',
    'the background task blob-scrub on w1 has been failing for 5s: EIO',
  ])
})
