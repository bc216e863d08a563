/** The API for operator actions, drains, lists and `top`, on a real coordinator with an on-disk journal. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { z } from 'zod'
import {
  DrainView,
  JobView,
  NodeView,
  RequestView,
  TopSnapshot,
  UndrainResponse,
} from '../../../../src/wire/api/api.ts'
import { CpuOverridesView } from '../../../../src/wire/machines/cpu-overrides.ts'
import { forgetNodes } from '../../../../src/node/coordinator/fleet/forget-nodes.ts'
import { derivation, peerOf, requestId } from '../../../scheduler/samples.ts'
import { Bench } from '../../owner-bench.ts'

test('operator-api: a drain is journaled before the response, which lists the matching nodes and their jobs', async () => {
  await using bench = await Bench.open()
  bench.node('ci-1')
  await bench.submit('r', [derivation('a')])
  const drained = await bench.call(DrainView, 'POST', '/api/nodes/drain', {
    selector: 'ci-*',
    reason: 'new kernel',
    deadlineMs: 60_000,
  })
  assert.deepEqual([drained.selector, drained.by, drained.reason], ['ci-*', 'ann', 'new kernel'])
  assert.deepEqual(
    drained.nodes.map(({ name, state }) => [name, state]),
    [['ci-1', 'drained']],
    'the grant that nobody began was taken back',
  )
  const [row] = await bench.call(z.array(NodeView), 'GET', '/api/nodes')
  assert.deepEqual([row?.state, row?.drain?.by], ['drained', 'ann'])
  await bench.restart()
  const [again] = await bench.call(z.array(DrainView), 'GET', '/api/drains')
  assert.deepEqual([again?.id, again?.deadline], [drained.id, drained.deadline])
  bench.node('ci-1')
  const undrained = await bench.call(UndrainResponse, 'POST', '/api/nodes/undrain', {
    selector: 'ci-*',
  })
  assert.deepEqual(undrained, {
    drains: [{ id: drained.id, selector: 'ci-*' }],
    nodes: ['ci-1'],
  })
  assert.deepEqual(await bench.call(z.array(DrainView), 'GET', '/api/drains'), [])
  assert.deepEqual(
    await bench.call(UndrainResponse, 'POST', '/api/nodes/undrain', { selector: 'ci-*' }),
    { drains: [], nodes: [] },
    'undrained twice is undrained',
  )
})

test("operator-api: a request's sources are replicated at once when its client leaves", async () => {
  await using bench = await Bench.open()
  await bench.submit('r', [derivation('a')], { takesCopy: true })
  assert.deepEqual(bench.left, [])
  await bench.call(RequestView, 'POST', `/api/requests/${requestId('r')}/leave`)
  assert.deepEqual(bench.left, ['r'])
})

test('operator-api: forgetting a node reports if it is still a member', async () => {
  await using bench = await Bench.open()
  const gone = async (name: string, members: readonly string[]): Promise<string[]> => {
    bench.node(name)
    bench.owner.apply({ type: 'node-down', peerId: peerOf(name), note: '' })
    bench.clock.step(60_000)
    const call = { verb: 'POST', path: '', body: '', hops: 0 } as const
    const forgotten = await forgetNodes(
      bench.owner,
      { forget: async () => false, has: (peerId) => members.includes(peerId) },
      { name },
      { ...call, principal: { user: 'ann', roles: ['operator'], tags: [] } },
    )
    assert.deepEqual(forgotten.nodes, [name])
    return forgotten.members
  }
  // The drains of former members are removed, so that new machines with their names get jobs.
  for (const selector of ['a', 'b', '*'])
    await bench.call(DrainView, 'POST', '/api/nodes/drain', { selector })
  assert.deepEqual(await gone('a', [peerOf('a')]), ['a'])
  assert.deepEqual(await gone('b', [peerOf('a')]), [])
  const drains = await bench.call(z.array(DrainView), 'GET', '/api/drains')
  assert.deepEqual(drains.map(({ selector }) => selector).toSorted(), ['*', 'a'])
})

test('operator-api: CPU limits of nodes and jobs can be set, listed and cleared, and survive a restart', async () => {
  await using bench = await Bench.open()
  bench.node('ci-1')
  await bench.submit('r', [derivation('a', { cpus: 1, cpusMax: 2 })])
  const order = { selector: ' ci-* ', cpus: 2, forMs: 60_000, reason: 'lunch' }
  const set = await bench.call(CpuOverridesView, 'POST', '/api/nodes/slots', order)
  assert.deepEqual(
    set.nodes.map(({ selector, cpus, by, reason, nodes }) => [
      selector,
      cpus,
      by,
      reason,
      nodes[0]?.name,
    ]),
    [['ci-*', 2, 'ann', 'lunch', 'ci-1']],
  )
  const job = await bench.call(JobView, 'POST', '/api/jobs/a/slots', { cpus: 3 })
  assert.deepEqual([job.slots?.cpus, job.slots?.by, job.attempts.at(-1)?.cpus], [3, 'ann', 3])
  const [row] = await bench.call(z.array(NodeView), 'GET', '/api/nodes')
  assert.deepEqual([row?.slots?.cpus, row?.slots?.reason], [2, 'lunch'])
  await bench.restart()
  const all = await bench.call(CpuOverridesView, 'GET', '/api/slots')
  assert.deepEqual(
    [all.nodes[0]?.until, all.jobs.map(({ name, cpus, by }) => [name, cpus, by])],
    [set.nodes[0]?.until, [['a', 3, 'ann']]],
  )
  bench.node('ci-1')
  const other = await bench.problem('POST', '/api/nodes/slots', { selector: 'ci-1', cpus: null })
  assert.equal(other.code, 'MESH0604')
  assert.deepEqual(other.hints, ["mesh slots 'ci-*' auto"])
  const wider = await bench.problem('POST', '/api/nodes/slots', { selector: '*', cpus: null })
  assert.match(wider.detail, /"\*" itself; those of ci-1 are by "ci-\*"/)
  await bench.call(CpuOverridesView, 'POST', '/api/nodes/slots', { selector: 'ci-*', cpus: null })
  await bench.call(JobView, 'POST', '/api/jobs/a/slots', { cpus: null })
  const none = { nodes: [], jobs: [] }
  assert.deepEqual(await bench.call(CpuOverridesView, 'GET', '/api/slots'), none)
  assert.deepEqual(
    await bench.call(CpuOverridesView, 'POST', '/api/nodes/slots', {
      selector: 'ci-*',
      cpus: null,
    }),
    none,
    'set free twice is set free',
  )
})

test('operator-api: invalid CPU limits are rejected with a specific error', async () => {
  await using bench = await Bench.open()
  const wrong = async (path: string, body: object): Promise<string> =>
    (await bench.problem('POST', path, body)).code
  assert.equal(await wrong('/api/nodes/slots', { selector: 'color=red', cpus: 1 }), 'MESH0002')
  assert.equal(await wrong('/api/nodes/slots', { selector: 'a', cpus: -1 }), 'MESH0210')
  assert.equal(await wrong('/api/nodes/slots', { selector: 'a', cpus: 5_000 }), 'MESH0210')
  assert.equal(await wrong('/api/nodes/slots', { selector: 'a', cpus: 1, forMs: 0 }), 'MESH0210')
  assert.equal(await wrong('/api/jobs/a/slots', { cpus: 1 }), 'MESH0601')
  await bench.submit('r', [derivation('a')])
  assert.equal(await wrong('/api/jobs/a/slots', { cpus: 0 }), 'MESH0210')
  await bench.call(JobView, 'POST', '/api/jobs/a/cancel')
  const over = await bench.problem('POST', '/api/jobs/a/slots', { cpus: 1 })
  assert.equal(over.code, 'MESH0604')
  assert.match(over.detail, /a \(j-\S+\) is cancelled: it neither waits nor runs/)
})

test('operator-api: malformed paths and bodies give 400', async () => {
  await using bench = await Bench.open()
  const malformed: readonly ['GET' | 'POST', string, string][] = [
    ['GET', '/api/jobs/%', ''],
    ['GET', '//[', ''],
    ['POST', '/api/dry-run', '{'],
    ['POST', '/api/nodes/drain', '{'],
  ]
  for (const [verb, path, body] of malformed) {
    const { code, status } = await bench.problem(verb, path, body)
    assert.deepEqual([code, status], ['MESH0210', 400], path)
  }
})

test('operator-api: a drain call fails with MESH0604 if a concurrent undrain removes the drain first', async () => {
  await using bench = await Bench.open()
  const selector = 'ci-*'
  const [drained] = await Promise.all([
    bench.problem('POST', '/api/nodes/drain', { selector }),
    bench.call(UndrainResponse, 'POST', '/api/nodes/undrain', { selector }),
  ])
  assert.equal(drained.code, 'MESH0604')
})

test('operator-api: invalid drain and undrain requests are rejected with hints', async () => {
  await using bench = await Bench.open()
  bench.node('ci-1')
  const wrong = await bench.problem('POST', '/api/nodes/drain', { selector: 'color=red' })
  assert.deepEqual([wrong.code, wrong.status], ['MESH0002', 400])
  assert.match(wrong.detail, /"color=red"/)
  assert.equal((await bench.problem('POST', '/api/nodes/drain', { selector: '' })).code, 'MESH0210')
  assert.equal((await bench.problem('POST', '/api/nodes/drain', '{')).code, 'MESH0210')
  assert.equal(
    (await bench.problem('POST', '/api/nodes/drain', { selector: 'a\0' })).code,
    'MESH0210',
  )
  await bench.call(DrainView, 'POST', '/api/nodes/drain', { selector: 'ci-*' })
  const other = await bench.problem('POST', '/api/nodes/undrain', { selector: 'ci-1' })
  assert.equal(other.code, 'MESH0604')
  assert.deepEqual(other.hints, ["mesh undrain 'ci-*'"])
})

test('operator-api: requests and jobs are boosted, held and released by name or ID prefix', async () => {
  await using bench = await Bench.open()
  await bench.submit('r', [derivation('a'), derivation('b')])
  const id = requestId('r')
  const boosted = await bench.call(RequestView, 'POST', `/api/requests/${id.slice(0, 8)}/boost`, {
    priority: 90,
  })
  assert.equal(boosted.priority, 90)
  const job = await bench.call(JobView, 'POST', '/api/jobs/a/boost', { priority: 100 })
  assert.equal(job.priority, 100)
  const held = await bench.call(RequestView, 'POST', `/api/requests/${id}/hold`, {
    reason: 'wait for the release',
  })
  assert.deepEqual([held.held?.by, held.held?.reason], ['ann', 'wait for the release'])
  const waiting = await bench.call(JobView, 'GET', '/api/jobs/b')
  assert.equal(waiting.why?.class, 'held')
  assert.equal(waiting.held?.by, 'ann')
  const wrong = await bench.problem('POST', '/api/jobs/b/release')
  assert.deepEqual([wrong.code, wrong.status], ['MESH0604', 409])
  assert.deepEqual(wrong.hints, [`mesh release ${id}`])
  await bench.restart()
  const after = await bench.call(RequestView, 'GET', `/api/requests/${id}`)
  assert.deepEqual([after.priority, after.held?.reason], [90, 'wait for the release'])
  const released = await bench.call(RequestView, 'POST', `/api/requests/${id}/release`)
  assert.equal(released.held, undefined)
  assert.equal(
    (await bench.problem('POST', '/api/jobs/a/boost', { priority: 101 })).code,
    'MESH0210',
  )
})

test('operator-api: a job can be cancelled and retried, and retrying a forgotten request gives 404', async () => {
  await using bench = await Bench.open()
  await bench.submit('r', [derivation('a'), derivation('b')], { keepGoing: true })
  const cancelled = await bench.call(JobView, 'POST', '/api/jobs/a/cancel')
  assert.equal(cancelled.state, 'cancelled')
  assert.equal((await bench.call(JobView, 'POST', '/api/jobs/a/cancel')).state, 'cancelled')
  assert.equal((await bench.problem('POST', '/api/jobs/a/hold')).code, 'MESH0604')
  const retried = await bench.call(JobView, 'POST', '/api/jobs/a/retry', { rebind: false })
  assert.equal(retried.state, 'waiting')
  const id = requestId('r')
  assert.equal(
    (await bench.call(RequestView, 'POST', `/api/requests/${id}/cancel`)).state,
    'cancelled',
  )
  assert.equal((await bench.problem('POST', `/api/requests/${id}/hold`)).code, 'MESH0604')
  assert.equal(
    (await bench.call(RequestView, 'POST', `/api/requests/${id}/retry`)).state,
    'waiting',
  )
  const gone = await bench.problem('POST', '/api/requests/r-zzzzzzzz/retry')
  assert.deepEqual([gone.code, gone.status], ['MESH0601', 404])
  assert.match(gone.detail, /no longer: only the newest finished requests are kept/)
})

test('operator-api: lists are filtered by state, user, node, name and limit', async () => {
  await using bench = await Bench.open()
  await bench.submit('r', [derivation('lib-a'), derivation('lib-b'), derivation('app')], {
    user: 'dev/ann',
  })
  await bench.submit('s', [derivation('tool', { cpus: 64 })], { user: 'dev/bob' })
  bench.node('ci-1')
  const names = async (query: string): Promise<string[]> =>
    (await bench.call(z.array(JobView), 'GET', `/api/jobs${query}`)).map(({ name }) => name)
  assert.deepEqual(await names(''), ['tool', 'lib-a', 'lib-b', 'app'])
  assert.deepEqual(await names('?name=lib-*'), ['lib-a', 'lib-b'])
  assert.deepEqual(await names('?user=dev/bob'), ['tool'])
  assert.deepEqual(await names('?limit=2'), ['tool', 'lib-a'])
  assert.deepEqual(await names('?state=waiting'), ['tool'])
  assert.deepEqual(await names('?state=leased,waiting&limit=9'), ['tool', 'lib-a', 'lib-b', 'app'])
  assert.deepEqual(await names('?node=ci-*&name=app'), ['app'])
  assert.deepEqual(await names(`?request=${requestId('s')}`), ['tool'])
  const requests = async (query: string): Promise<string[]> =>
    (await bench.call(z.array(RequestView), 'GET', `/api/requests${query}`)).map(({ user }) => user)
  assert.deepEqual(await requests('?state=running'), ['dev/ann'])
  assert.deepEqual(await requests('?user=dev/*&limit=1'), ['dev/bob'])
  assert.deepEqual(await requests('?state=done'), [])
  const wrong = await bench.problem('GET', '/api/jobs?state=sleeping')
  assert.deepEqual(
    [wrong.code, wrong.hints],
    ['MESH0002', ['states: waiting, leased, running, done, failed, cancelled']],
  )
  assert.equal((await bench.problem('GET', '/api/jobs?limit=-1')).code, 'MESH0002')
})

test('operator-api: top reports running jobs, reasons for waiting, and the start rate', async () => {
  await using bench = await Bench.open()
  bench.node('ci-1')
  await bench.submit('r', [
    derivation('a', { cpus: 4 }),
    derivation('b', { cpus: 4 }),
    derivation('c', { cpus: 4 }),
    derivation('d', { after: ['a'] }),
  ])
  await bench.submit('s', [derivation('e')])
  await bench.call(JobView, 'POST', '/api/jobs/e/hold', { reason: 'later' })
  bench.clock.step(5_000)
  const top = await bench.call(TopSnapshot, 'GET', '/api/top')
  assert.deepEqual(top.totals.jobs, { waiting: 3, running: 1 })
  assert.deepEqual(
    top.running.map(({ name, node, phase, forMs }) => [name, node, phase, forMs]),
    [['a', 'ci-1', 'leased', 5_000]],
  )
  assert.deepEqual(
    top.waiting.map(({ class: wait, text, count }) => [wait, text, count]),
    [
      ['busy', 'waiting for free capacity: x86_64-linux, 4 cpus', 2],
      ['held', 'held by ann: later', 1],
      ['inputs', 'waiting for other jobs', 1],
    ],
  )
  assert.deepEqual(
    top.nodes.map(({ name, state, cpus, busy, running }) => [name, state, cpus, busy, running]),
    [['ci-1', 'ready', 4, 4, 1]],
  )
  assert((top.totals.perSecond?.started ?? 0) > 0)
  // The response is cached for half a second.
  assert.equal((await bench.call(TopSnapshot, 'GET', '/api/top')).at, top.at)
  bench.clock.step(1_000)
  assert.notEqual((await bench.call(TopSnapshot, 'GET', '/api/top')).at, top.at)
})
