/** Sessions, slots and the reports of direct jobs in the scheduler. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { DirectJobUpdates } from '../../src/node/coordinator/driver/direct-job-updates.ts'
import { schedulerTotals, waitExplanationView } from '../../src/scheduler/explain/views.ts'
import { checkGraph } from '../../src/scheduler/state/check-request.ts'
import { TRUSTED_BUILDER_TAG } from '../../src/wire/jobs/derivation.ts'
import { slotKindOf } from '../../src/wire/jobs/derivation-fields.ts'
import { SLOT_TERMS_VARIABLE } from '../../src/wire/jobs/action.ts'
import {
  addPart,
  bazelAction,
  giveBack,
  report,
  RETURNED,
  slotJob,
  slotsOn,
  slotWorker,
} from './direct-world.ts'
import { derivation, environment, peerOf, requestId, requestWire, sha } from './samples.ts'
import { broken, failed, World, type WorldNode } from './world.ts'
import { drainView } from '../../src/scheduler/explain/node-status-view.ts'
import { requestView } from '../../src/scheduler/explain/request-view.ts'

const a = bazelAction('a')
const b = bazelAction('b')
const many = (prefix: string) => Array.from({ length: 20 }, (_, at) => derivation(`${prefix}${at}`))

function begin(jobs = [a], cpus = 2) {
  const world = new World()
  const node = slotWorker(world, 'w', cpus)
  addPart(world, 'ann', jobs)
  const [slot] = slotsOn(node)
  assert(slot !== undefined)
  return { world, node, slot }
}

const updateOf = (world: World, build = 'ann') =>
  new DirectJobUpdates(world.scheduler, world.request(build)).take(world.nowMs)[0]
const viewOf = (world: World, build = 'ann') =>
  requestView(world.scheduler, world.request(build), 'root', world.eventTime)
const buildsOn = (node: WorldNode) => node.names.filter((name) => name !== 'mesh-slot')
const countOf = (node: WorldNode, build: string) =>
  slotsOn(node).filter(({ job }) => job.slot?.like.request.wire.id === requestId(build)).length

/** Lets time pass while the worker obeys recalls. Returns their number. */
function obey(node: WorldNode, ms: number): number {
  let count = 0
  for (let left = ms; left > 0; left -= 250) {
    node.world.pass(250)
    for (const { attempt, limits } of node.receive()?.limits ?? [])
      if (limits.isRecalled === true) {
        count += 1
        node.finish(RETURNED, attempt)
      }
  }
  return count
}

test('after a cache miss, a direct job is allowed to run and gets a slot, and its result is counted and cached', () => {
  const { world, node, slot } = begin()
  assert.deepEqual(updateOf(world)?.cleared, ['a'])
  assert.deepEqual(
    updateOf(world)?.pools?.map(({ shape, slots }) => [shape, slots]),
    [[slotKindOf(a), [slot.id]]],
  )
  assert.deepEqual(schedulerTotals(world.scheduler).jobs, { waiting: 1, running: 0 })
  report(node, slotJob(slot, a, 'running'))
  assert.deepEqual(schedulerTotals(world.scheduler).jobs, { waiting: 0, running: 1 })
  assert.equal(world.scheduler.shares.runningCpus('ann'), 1)
  report(node, slotJob(slot, a, 'built'), slotJob(slot, a, 'built'))
  assert.partialDeepStrictEqual(viewOf(world).counts, { total: 1, built: 1 })
  node.finish(RETURNED)
  assert.deepEqual([node.names, world.scheduler.state.jobs.size], [[], 1])
  addPart(world, 'bob', [a])
  assert.equal(viewOf(world, 'bob').counts.cached, 1)
})

test('a session gets no more slots than its client has jobs, sized as the client expects', () => {
  const world = new World()
  const features = [`tag:${TRUSTED_BUILDER_TAG}`]
  const node = world.node('w', {
    environments: [environment({ features })],
  })
  addPart(
    world,
    'ann',
    ['a', 'b', 'c'].map((name) => derivation(name, { features })),
    { sessionJobs: 2 },
  )
  assert.equal(slotsOn(node).length, 2)
  assert.equal(updateOf(world)?.pools?.[0]?.shape, slotKindOf(a))
})

test("a direct job's result is accepted only from the slot's worker, and only if its job key and action match", () => {
  const { world, node, slot } = begin()
  const good = slotJob(slot, a, 'built')
  world.apply({ type: 'slot-report', peerId: peerOf('other'), jobs: [good] })
  report(node, { ...good, jobKey: sha('x') }, { ...good, action: sha('x') })
  assert.equal(world.step('ann', 'a').job?.attempts.length, 0)
  report(node, { ...good, result: slotJob(slot, b, 'built').result })
  assert.deepEqual(
    [world.step('ann', 'a').job?.attempts[0]?.cause, world.cache.size],
    ['broken', 0],
  )
})

test('a submitted derivation cannot set the reserved environment variable that marks a lease as a slot', () => {
  const { graph } = requestWire('r', [{ ...a, env: { [SLOT_TERMS_VARIABLE]: '{}' } }])
  assert.throws(() => checkGraph(graph), /reserved/)
})

test('a build failure in a slot fails the step, and an infrastructure failure is retried under an ordinary lease', () => {
  const { world, node, slot } = begin([a, b])
  report(node, slotJob(slot, a, failed), slotJob(slot, b, broken))
  obey(node, 1_500)
  assert.deepEqual([world.step('ann', 'a').failure?.code, buildsOn(node)], ['MESH0401', ['b']])
})

test('a direct job whose result reaches the root before its submission counts as built, and replaces no cached result', () => {
  for (const isCached of [false, true]) {
    const { world, node, slot } = begin()
    if (isCached) {
      world.submit('graph', [b])
      node.take()
      node.build(node.grantOf('b').attempt.id)
    }
    report(node, slotJob(slot, b, 'built'))
    node.finish(RETURNED, slot.id)
    addPart(world, 'ann', [b])
    assert.deepEqual([viewOf(world).counts.built, [...world.cache.values()].flat().length], [1, 1])
  }
})

test('a job that the client returns to the root waits for the slots that may be running it, even across a restart', () => {
  const { world, node, slot } = begin()
  giveBack(world, 'ann', 'a')
  world.restart()
  node.up()
  world.pass(5_000)
  assert.deepEqual([buildsOn(node), updateOf(world)?.withheld], [[], ['a']])
  node.finish(RETURNED, slot.id)
  assert.deepEqual(node.names, ['a'])
})

test('a direct job handed back to the root is rescheduled once its slot reports that it will end without running it', () => {
  const { world, node, slot } = begin([a], 4)
  addPart(world, 'ann', [b], { sessionJobs: 1 })
  giveBack(world, 'ann', 'a')
  report(node, slotJob(slot, b, 'running'))
  world.pass(2_000)
  assert.match(
    waitExplanationView(world.scheduler, world.step('ann', 'a'), world.eventTime, undefined)
      .summary,
    /may have started/,
  )
  report(node, { ...slotJob(slot, b, 'running'), isLast: true })
  node.take()
  assert.deepEqual(buildsOn(node), ['a'])
})

test('slots and their jobs survive a restart', () => {
  const { world, node, slot } = begin([a, b], 1)
  report(node, slotJob(slot, a, 'running'))
  world.restart()
  assert.partialDeepStrictEqual(updateOf(world), { cleared: ['b'], pools: [{ slots: [slot.id] }] })
  node.up()
  world.pass(40_000)
  report(node, slotJob(slot, a, 'built'), slotJob(slot, b, 'built'))
  assert.deepEqual([viewOf(world).counts.built, world.grantCount], [2, 3])
})

test("the root schedules a client's jobs under ordinary leases if the client leaves its slots unused", () => {
  const { world, node } = begin()
  world.pass(5_000)
  node.finish(RETURNED)
  assert.deepEqual([node.names, updateOf(world)?.withheld], [['a'], ['a']])
})

test('a client that still submits jobs gets new slots for those that it was too busy to use', () => {
  const { world, node } = begin([a], 1)
  world.pass(4_000)
  addPart(world, 'ann', [b])
  world.pass(1_000)
  node.finish(RETURNED)
  world.pass(250)
  assert.deepEqual([node.names, updateOf(world)?.withheld], [['mesh-slot'], []])
})

test("the root's last free CPU gets a slot only after those of other workers", () => {
  const world = new World()
  const nodes = ['root', 'w'].map((name) => slotWorker(world, name, 1))
  const counts = [a, b].map((job) => {
    addPart(world, 'ann', [job])
    return nodes.map((node) => slotsOn(node).length)
  })
  assert.deepEqual(counts, [
    [0, 1],
    [1, 1],
  ])
})

test('a job of a lost or revoked worker runs elsewhere', () => {
  for (const isRevoked of [false, true]) {
    const { world, node, slot } = begin()
    const other = slotWorker(world, 'other', 2)
    report(node, slotJob(slot, a, 'running'))
    if (isRevoked)
      world.apply({ type: 'revoked', node: slot.node, by: 'op', sinceWall: 0, rebuild: false })
    node.down()
    assert.equal(
      updateOf(world)?.pools?.some(({ name }) => name === 'w'),
      false,
    )
    world.pass(11_000)
    report(node, slotJob(slot, a, 'built'))
    assert.deepEqual([buildsOn(other), world.cache.size], [['a'], 0])
  }
})

test('an equal job of another user shares the result, also after the first user has cancelled', () => {
  const { world, node, slot } = begin()
  addPart(world, 'bob', [a])
  assert.deepEqual(updateOf(world, 'bob')?.withheld, ['a'])
  world.cancel('ann')
  world.pass(3_000)
  report(node, slotJob(slot, a, 'built'))
  assert.deepEqual([viewOf(world, 'bob').counts.built, buildsOn(node)], [1, []])
})

test('a client gets no new slot while a direct job that the root cancelled may still be on its way to a worker', () => {
  const { world, node } = begin([a, b], 1)
  addPart(world, 'bob', [b])
  const target = { request: requestId('ann'), derivation: 'b' }
  world.apply({ type: 'lever', lever: { kind: 'cancel', target }, by: 'ann' })
  const other = slotWorker(world, 'other', 4)
  assert.deepEqual(other.names, [])
  node.finish(RETURNED)
  other.take()
  assert.deepEqual([...node.names, ...other.names].toSorted(), ['a', 'b'])
})

test('a held direct job is not sent to a slot, a cancelled job stops, and a cancelled request loses its slots', () => {
  const { world, node, slot } = begin()
  const target = { request: requestId('ann'), derivation: 'a' }
  world.apply({ type: 'lever', lever: { kind: 'hold', target, reason: '' }, by: 'op' })
  assert.deepEqual(updateOf(world)?.withheld, ['a'])
  world.apply({ type: 'lever', lever: { kind: 'release', target }, by: 'op' })
  assert.deepEqual(updateOf(world)?.cleared, ['a'])
  const running = slotJob(slot, a, 'running')
  report(node, running)
  assert.equal(world.scheduler.directJobRecorder.isUnwanted(running), false)
  world.apply({ type: 'lever', lever: { kind: 'cancel', target }, by: 'op' })
  world.pass(2_000)
  assert.equal(world.scheduler.directJobRecorder.isUnwanted(running), true)
  world.cancel('ann')
  node.take()
  assert.deepEqual([node.names, world.scheduler.sessions.demandOf.size], [[], 0])
})

test('a valid result that is reported just after a cancel is cached, once', () => {
  const { world, node, slot } = begin([a, b])
  world.cancel('ann')
  const [first, second] = [slotJob(slot, a, 'built'), slotJob(slot, b, 'built')]
  report(slotWorker(world, 'other', 1), second)
  report(node, { ...second, name: 'a' }, first, first)
  world.pass(11_000)
  report(node, second)
  assert.deepEqual([...world.cache.values()].flat(), [first.result])
  addPart(world, 'bob', [a])
  assert.deepEqual([viewOf(world).counts.cancelled, viewOf(world, 'bob').counts.cached], [2, 1])
})

test('draining a node revokes its slots; jobs left waiting show the drain as the reason and still time out', () => {
  const { world, node } = begin()
  addPart(world, 'bob', [b], { waitLimitMs: 5_000 })
  world.apply({
    type: 'lever',
    lever: { kind: 'drain', order: { selector: 'w', reason: '', deadlineMs: null } },
    by: 'op',
  })
  const drain =
    world.scheduler.drains.of(world.scheduler.nodes.get(node.peerId) ?? assert.fail()) ??
    assert.fail()
  const runningCount = () =>
    drainView(world.scheduler, drain, world.eventTime).nodes[0]?.runningCount
  assert.equal(runningCount(), 2, 'each slot may run a job that is not reported yet')
  assert.equal(obey(node, 20_000), 2)
  assert.equal(runningCount(), 0)
  assert.match(viewOf(world).why?.text ?? '', /drain/)
  assert.match(
    waitExplanationView(world.scheduler, world.step('ann', 'a'), world.eventTime, undefined)
      .summary,
    /^a waits.*drain/,
  )
  assert.equal(world.step('bob', 'b').failure?.code, 'MESH0302')
})

test('with noWait a job that no node can run fails at once', () => {
  const { world } = begin()
  addPart(world, 'bob', [derivation('x', { features: ['gpu'] })], { noWait: true })
  assert.equal(world.step('bob', 'x').failure?.code, 'MESH0301')
})

for (const user of ['bob', 'ann'])
  test(`a second build by ${user} gets an equal share of the slots, after which no more slots are revoked`, () => {
    const { world, node } = begin(many('a'), 9)
    assert.equal(obey(node, 5_000), 0)
    addPart(world, 'second', many('b'), { user })
    obey(node, 3_000)
    assert.deepEqual([countOf(node, 'ann'), countOf(node, 'second')], [5, 4])
    assert.equal(obey(node, 30_000), 0)
  })

test('two users take turns on one CPU', () => {
  const { world, node } = begin(many('a'), 1)
  addPart(world, 'bob', many('b'))
  const count = obey(node, 30_000)
  assert(count >= 7 && count <= 15, `${count} recalls`)
  for (const { usedCpuMs } of world.scheduler.shares.view()) assert(usedCpuMs > 12_000)
})

test("a higher-priority build takes slots from the same user's other build, and a lower-priority build takes none", () => {
  const { world, node } = begin(many('a'), 4)
  addPart(world, 'low', many('b'), { user: 'ann', priority: 10 })
  assert.equal(obey(node, 5_000), 0)
  addPart(world, 'high', many('c'), { user: 'ann', priority: 90 })
  assert.deepEqual([obey(node, 5_000), countOf(node, 'high')], [4, 4])
})

test('direct jobs in slots do not starve an ordinary job, even one that needs the whole node', () => {
  for (const [user, cpus, ms] of [
    ['bob', 1, 1_000],
    ['ann', 1, 1_000],
    ['bob', 4, 40_000],
  ] as const) {
    const { world, node } = begin(many('a'), 4)
    world.submit('graph', [derivation('x', { cpus })], { user })
    assert(obey(node, ms) <= 20)
    assert.deepEqual(buildsOn(node), ['x'])
  }
})

const auditedIn = ({ unrecorded }: World): string[] =>
  unrecorded.flatMap(({ user, node, jobs }) => jobs.map(({ name }) => `${user} ${node} ${name}`))

test('jobs that a slot runs and its client never submits are stopped and audited once', () => {
  const { world, node, slot } = begin()
  const running = slotJob(slot, derivation('long'), 'running')
  const renamed = { ...derivation('other'), name: 'a' }
  report(
    node,
    ...[derivation('short'), renamed, b].map((job) => slotJob(slot, job, 'built')),
    running,
  )
  world.pass(5_000)
  addPart(world, 'ann', [b])
  assert.deepEqual(
    [world.scheduler.directJobRecorder.isUnwanted(running), auditedIn(world)],
    [false, []],
  )
  for (let round = 0; round < 8; round++) {
    addPart(world, 'ann', [derivation(`more${round}`)])
    report(node, running)
    world.pass(10_000)
  }
  assert.equal(world.scheduler.directJobRecorder.isUnwanted(running), true)
  assert.deepEqual(auditedIn(world), ['ann w short', 'ann w a', 'ann w long'])
})

test('a cancel does not hide the jobs that were never submitted', () => {
  const { world, node, slot } = begin()
  report(node, slotJob(slot, derivation('before'), 'built'))
  world.cancel('ann')
  report(node, slotJob(slot, a, 'built'), slotJob(slot, derivation('after'), 'built'))
  world.pass(31_000)
  assert.deepEqual(auditedIn(world), ['ann w before', 'ann w after'])
})

test('a job that was stopped because its part came late runs again', () => {
  const { world, node, slot } = begin()
  const late = derivation('late')
  report(node, slotJob(slot, late, 'running'))
  world.pass(31_000)
  report(node, slotJob(slot, late, { kind: 'cancelled' }))
  addPart(world, 'ann', [late])
  obey(node, 10_000)
  assert.deepEqual(
    buildsOn(node).filter((name) => name === 'late'),
    ['late'],
  )
})
