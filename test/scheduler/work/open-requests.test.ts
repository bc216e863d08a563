/** Requests that stay open while parts are added: which request takes a part, when it closes, and its history. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { EXIT } from '../../../src/base/errors.ts'
import { derivedId } from '../../../src/base/random.ts'
import { checkNoRedefinitions } from '../../../src/scheduler/state/destination.ts'
import { Estimates } from '../../../src/scheduler/state/estimates.ts'
import type { Request } from '../../../src/scheduler/state/model.ts'
import { FINISHED_OPEN_REQUESTS_MAX } from '../../../src/scheduler/work/requests.ts'
import { shownCountsOf } from '../../../src/views/build.ts'
import type { RequestView } from '../../../src/wire/api/api.ts'
import {
  OPEN_REQUEST_IDLE_MS,
  OPEN_REQUEST_ABANDONED_MS,
  type BuildReport,
} from '../../../src/wire/jobs/build-report.ts'
import type { BuildUpdate } from '../../../src/wire/jobs/build-details.ts'
import { DERIVATIONS_MAX, type Derivation } from '../../../src/wire/jobs/derivation.ts'
import { compactionFilterOf } from '../../../src/node/coordinator/journal/compaction-filter.ts'
import { derivation, environment, requestId, requestWire, type RequestOptions } from '../samples.ts'
import { World } from '../world.ts'
import { ACTION_DIGEST_ENV_VAR } from '../../../src/wire/jobs/remote-action.ts'
import { requestView } from '../../../src/scheduler/explain/request-view.ts'

const job = (name: string): Derivation => derivation(name, { args: [name] })

/** Submits part `name` of the request `build`, with one job of the same name. */
const part = (world: World, name: string, options: RequestOptions = {}): Request =>
  world.submit(name, [job(name)], { partOf: 'build', ...options })

const viewOf = (world: World, name = 'build'): RequestView =>
  requestView(world.scheduler, world.request(name), 'root', world.eventTime)

function report(world: World, isLast: boolean, failedCount?: number, name = 'build'): void {
  const counts = { localHit: 3, remoteHit: 0, remote: 1, local: 0, failed: failedCount ?? 0 }
  const whole: BuildReport = { counts, misses: [], local: [], slowest: [], failed: [] }
  const order = failedCount === undefined ? { isLast } : { isLast, report: whole }
  world.apply({ type: 'report', request: requestId(name), ...order })
}

test('open request: parts join one request, which outlives its jobs and their failures', () => {
  const world = new World()
  const node = world.node('n1', { roles: ['worker', 'store'] })
  world.node('s2', { roles: ['store'], environments: [] })
  const request = part(world, 'a')
  node.take()
  node.fail(node.grantOf('a').attempt.id)
  assert.equal(part(world, 'b'), request)
  world.buildAll()
  part(world, 'c')
  node.take()
  const { id, state, isOpen, counts, outputs, failures } = viewOf(world)
  assert.deepEqual([id, state, isOpen, outputs], [requestId('build'), 'running', true, {}])
  assert.deepEqual(counts, {
    total: 3,
    built: 1,
    cached: 0,
    failed: 1,
    cancelled: 0,
    running: 1,
    waiting: 0,
  })
  assert.deepEqual(
    failures.map(({ name }) => name),
    ['a'],
  )

  report(world, true, 0)
  const closed = viewOf(world)
  assert.deepEqual(
    [closed.state, closed.isOpen, closed.exit, closed.notices],
    ['done', false, 0, []],
  )
  world.pass(5_000)
  assert.deepEqual([node.names, world.copies], [[], []], 'nothing runs, and nothing is copied')
  assert.equal(world.scheduler.state.requests.size, 1)
})

test('open request: repeated parts and derivations are ignored, and a conflicting name is rejected', () => {
  const world = new World()
  const request = part(world, 'a')
  const { length } = world.facts
  part(world, 'a')
  assert.equal(world.facts.length, length)
  world.submit('again', [job('a'), derivation('b', { after: ['a'] })], { partOf: 'build' })
  world.node('n1')
  world.buildAll()
  assert.deepEqual([viewOf(world).counts.built, world.grantCount], [2, 2])
  checkNoRedefinitions(request, requestWire('x', [job('a')]).graph)
  const other = requestWire('x', [derivation('a', { args: ['other'] })]).graph
  assert.throws(() => checkNoRedefinitions(request, other), { code: 'MESH0604' })
})

test("open request: jobs added to a closed, non-open or other user's request start a new request", () => {
  const world = new World()
  const takerOf = (name: string, options: RequestOptions = {}): unknown[] => {
    const { wire, inParts } = part(world, name, options)
    return [wire.id, inParts?.isOpen]
  }
  part(world, 'a')
  world.submit('whole', [job('w')])
  assert.deepEqual(takerOf('b', { user: 'eve' }), [requestId('b'), true])
  assert.deepEqual(takerOf('c', { partOf: 'whole' }), [requestId('c'), true])
  const elsewhere = requestWire('d', [job('d')], { partOf: 'build' })
  world.apply({
    type: 'submit',
    request: { ...elsewhere, entry: { peerId: world.node('n').peerId, name: 'n' } },
  })
  assert.equal(world.request('d').wire.id, requestId('d'))
  report(world, true)
  assert.deepEqual(takerOf('e'), [requestId('e'), true])
  assert.equal(world.request('build').steps.size, 1)
})

test('open request: a part starts a new request if its target is full', () => {
  const world = new World()
  world.isAnswering = false
  const many = Array.from({ length: DERIVATIONS_MAX - 1 }, (_, at) => job(`j${at}`))
  const request = world.submit('many', many, { partOf: 'build' })
  assert.equal(part(world, 'last'), request)
  assert.equal(part(world, 'over').wire.id, requestId('over'))
})

test('open request: parts sent to a cancelled request add no jobs', () => {
  const world = new World()
  const request = part(world, 'a')
  world.cancel('build')
  assert.equal(part(world, 'b'), request)
  report(world, true, 0)
  const { state, isOpen, counts } = viewOf(world, 'b')
  assert.deepEqual([state, isOpen, counts.total], ['cancelled', false, 1])
})

test("open request: the outcome comes from the client's report, or else from the jobs; only the final report is durable", () => {
  const world = new World()
  const node = world.node('n1')
  part(world, 'a')
  report(world, false, 1)
  world.restart()
  assert.deepEqual([viewOf(world).isOpen, world.request('a').inParts?.report], [true, undefined])
  report(world, false, 2)
  report(world, true)
  world.restart()
  assert.deepEqual([viewOf(world).state, viewOf(world).exit], ['failed', EXIT.buildFailed])
  assert.equal(world.request('build').inParts?.report?.counts.failed, 2)

  node.restart()
  part(world, 'b', { partOf: 'unreported' })
  node.take()
  node.fail(node.grantOf('b').attempt.id)
  report(world, true, undefined, 'unreported')
  assert.equal(viewOf(world, 'b').state, 'failed')
})

test('open request: closes after an idle timeout, counted from the last job, report or restart', () => {
  const world = new World()
  world.node('n1')
  const isOpenAfter = (ms: number): boolean | undefined => {
    world.pass(ms)
    return viewOf(world).isOpen
  }
  part(world, 'a')
  assert(isOpenAfter(2 * OPEN_REQUEST_IDLE_MS))
  world.buildAll()
  assert(isOpenAfter(OPEN_REQUEST_IDLE_MS - 1_000))
  report(world, false)
  assert(isOpenAfter(OPEN_REQUEST_IDLE_MS - 1_000))
  world.restart()
  assert(isOpenAfter(OPEN_REQUEST_IDLE_MS - 1_000))
  assert.deepEqual([isOpenAfter(2_000), viewOf(world).state], [false, 'done'])
})

test('open request: the jobs of a silent client are stopped', () => {
  const world = new World()
  const node = world.node('n1')
  part(world, 'a')
  world.pass(OPEN_REQUEST_ABANDONED_MS - 1_000)
  assert.deepEqual(node.names, ['a'])
  world.pass(5_000)
  assert.deepEqual(
    [node.names, viewOf(world).state, viewOf(world).exit],
    [[], 'failed', EXIT.temporary],
  )
})

test('open request: the view shows a wait reason while no job runs', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 1 })
  world.submit('first', [job('first')])
  part(world, 'a')
  node.take()
  assert.deepEqual([viewOf(world).state, viewOf(world).why?.class], ['waiting', 'busy'])
  node.build()
  assert.deepEqual([viewOf(world).state, viewOf(world).why], ['running', undefined])
})

test('open request: independent jobs run on nodes of different userlands', () => {
  const world = new World()
  const nodes = ['a', 'b'].map((base) =>
    world.node(base, { cpus: 1, environments: [environment({ base })] }),
  )
  part(world, 'a')
  part(world, 'b')
  for (const node of nodes) node.take()
  assert.deepEqual(nodes.flatMap(({ names }) => names).toSorted(), ['a', 'b'])
})

test('open request: dependent jobs share one userland, which does not constrain independent jobs', () => {
  const world = new World()
  const first = world.node('n1', { cpus: 1, environments: [environment({ base: 'a' })] })
  world.submit('a', [job('a'), job('b'), derivation('link', { after: ['a', 'b'] })], {
    partOf: 'build',
  })
  const second = world.node('n2', { environments: [environment({ base: 'b' })] })
  part(world, 'alone')
  for (const node of [first, second]) node.take()
  assert.deepEqual([first.names, second.names], [['a'], ['alone']])
})

test('open request: finished open requests do not evict ordinary requests from the history', () => {
  const world = new World()
  world.submit('detached', [job('d')])
  world.cancel('detached')
  const heavy = derivation('heavy', { args: ['x'.repeat(50_000)] })
  for (let at = 0; at <= FINISHED_OPEN_REQUESTS_MAX; at++) {
    world.submit(`part-${at}`, [heavy], { partOf: `build-${at}` })
    report(world, true, 0, `build-${at}`)
  }
  const isKept = (name: string): boolean =>
    world.scheduler.state.requestOrPart(requestId(name)) !== undefined
  assert.deepEqual(['detached', 'build-0', 'part-0', 'part-1'].map(isKept), [
    true,
    false,
    false,
    true,
  ])

  // The id of a forgotten request is used again, and the journal is compacted.
  part(world, 'late', { partOf: 'build-0' })
  part(world, 'later', { partOf: 'build-0' })
  world.facts.splice(0, Infinity, ...world.facts.filter(compactionFilterOf(world.scheduler.state)))
  world.syncedSeq = world.facts.length
  world.restart()
  assert.deepEqual([...world.request('later').steps.keys()], ['late', 'later'])
  assert(viewOf(world, 'build-0').isOpen)
})

test('estimates: job names that differ only in their unique suffix share an estimate', () => {
  const estimates = new Estimates()
  const outcome = { kind: 'done', memoryBytes: 0, diskBytes: 0, cpuShare: 1 } as const
  estimates.learn([job(derivedId('slow.o', 'before', 10))], { ...outcome, durationMs: 9_000 })
  const { durationMs, sampleCount } = estimates.of(job(derivedId('slow.o', 'edited', 10)))
  assert.deepEqual([durationMs, sampleCount], [9_000, 1])
  assert.equal(estimates.of(job(derivedId('other.o', 'edited', 10))).sampleCount, 0)
})

test('open request: endpoints share one request per build tool invocation, and the last endpoint closes it', () => {
  const world = new World()
  const send = (
    node: string,
    name: string,
    { title = 'bazel one', user = 'ann' } = {},
  ): Request | undefined => {
    const wire = requestWire(name, [{ ...job(name), env: { [ACTION_DIGEST_ENV_VAR]: name } }], {
      partOf: `of${name}`,
    })
    const { peerId } = nodes.get(node) ?? assert.fail()
    world.apply({
      type: 'submit',
      request: {
        ...wire,
        user,
        graph: { ...wire.graph, name: title },
        entry: { peerId, name: node },
      },
    })
    return world.scheduler.state.requestOrPart(wire.id)
  }
  const nodes = new Map(['a', 'b'].map((name) => [name, world.node(name)]))
  const request = send('a', 'first') ?? assert.fail()
  assert.equal(send('b', 'second'), request)
  assert.notEqual(send('b', 'third', { user: 'bob' }), request)
  assert.notEqual(send('b', 'fourth', { title: 'bazel two' }), request)
  const counts = { localHit: 3, remoteHit: 0, remote: 1, local: 0, failed: 0 }
  const states = [...nodes].map(([id, { peerId }]) => {
    world.apply({
      type: 'report',
      request: request.wire.id,
      isLast: true,
      isInterrupted: true,
      share: { node: peerId, id },
      report: { counts, misses: [], local: [], slowest: [], failed: [] },
    })
    return request.state
  })
  assert.deepEqual(states, ['active', 'cancelled'])
  assert.deepEqual(request.inParts?.report?.counts, { ...counts, localHit: 6, remote: 2 })
})

const INVOCATION = 'bazel 0b9c7c4e-52f1-4d0a-9a57-3f6f1f4e8a10'

function update(world: World, more: Partial<BuildUpdate> = {}, user = 'ann'): void {
  world.apply({ type: 'build', id: requestId('build'), title: 'make', user, ...more })
}

test('build: a request without jobs takes parts, survives a restart, and ends only by its verdict', () => {
  const world = new World()
  update(world, { details: { branch: 'main' } })
  world.restart()
  world.node('n1')
  world.pass(OPEN_REQUEST_IDLE_MS)
  part(world, 'a', { user: 'ann' })
  world.buildAll()
  report(world, true, 0)
  update(world, { verdict: { state: 'done', text: 'forged' } }, 'bob')
  world.pass(2 * OPEN_REQUEST_IDLE_MS)
  assert.equal(viewOf(world).state, 'running')
  const verdict = { state: 'failed', exit: 2, text: 'the link failed' } as const
  update(world, { verdict })
  world.restart()
  const { state, exit, counts, build } = viewOf(world)
  assert.deepEqual(
    [state, exit, counts.built, build],
    ['failed', EXIT.buildFailed, 1, { details: { branch: 'main' }, verdict }],
  )
})

for (const [failure, remote] of [
  ['compile', 1],
  ['test', 2],
] as const)
  test(`build: a failed ${failure} is counted once beside Bazel's own counts`, () => {
    const world = new World()
    update(world)
    report(world, false, 1)
    const counts = { localHit: 0, remoteHit: 7, remote, local: 2, failed: 0 }
    update(world, {
      report: { unit: 'action', counts, misses: [], local: [], slowest: [], failed: [] },
    })
    const request = world.scheduler.state.requests.get(requestId('build'))
    assert.deepEqual(request?.inParts?.report?.counts, { ...counts, remote: 1, failed: 1 })
  })

test('build: a silent client fails its build, until it gives a verdict after all', () => {
  const world = new World()
  update(world)
  world.pass(OPEN_REQUEST_ABANDONED_MS + 1_000)
  assert.deepEqual([viewOf(world).state, viewOf(world).exit], ['failed', EXIT.temporary])
  update(world, { verdict: { state: 'done', text: '' } })
  world.restart()
  assert.equal(viewOf(world).state, 'done')
})

for (const first of ['events', 'action'])
  test(`build: an invocation is one request, whose verdict overrules a failed action (${first} first)`, () => {
    const world = new World()
    const node = world.node('n1')
    if (first === 'events') update(world, { title: INVOCATION })
    const wire = requestWire('a', [{ ...job('a'), env: { [ACTION_DIGEST_ENV_VAR]: 'a' } }], {
      partOf: 'random',
      user: 'ann',
    })
    world.apply({
      type: 'submit',
      request: { ...wire, graph: { ...wire.graph, name: INVOCATION } },
    })
    node.take()
    node.fail(node.grantOf('a').attempt.id)
    update(world, { title: INVOCATION, verdict: { state: 'done', text: 'flaky' } })
    assert.deepEqual([world.scheduler.state.requests.size, viewOf(world, 'a').state], [1, 'done'])
  })

test('build: the report of a build that outlasted its request is kept', () => {
  const world = new World()
  update(world)
  report(world, false, 0)
  world.pass(OPEN_REQUEST_ABANDONED_MS + 1_000)
  const counts = { localHit: 0, remoteHit: 0, remote: 4, local: 26, failed: 0 }
  update(world, {
    verdict: { state: 'done', text: '' },
    report: { counts, misses: [], local: [], slowest: [], failed: [] },
  })
  world.restart()
  assert.deepEqual(
    world.scheduler.state.requests.get(requestId('build'))?.inParts?.report?.counts,
    counts,
  )
})

test('open request: a job that its own client cancels is no warning, and is not counted', () => {
  const world = new World()
  const { wire } = part(world, 'a')
  part(world, 'b')
  const cancel = (name: string, by: string) => {
    const target = { request: wire.id, derivation: name }
    world.apply({ type: 'lever', lever: { kind: 'cancel', target }, by })
    return viewOf(world).notices
  }
  assert.deepEqual(cancel('a', wire.user), [])
  assert.partialDeepStrictEqual(shownCountsOf(viewOf(world)), { total: 1, cancelled: 0 })
  assert.deepEqual(cancel('b', 'operator'), ['b was cancelled by operator'])
})
