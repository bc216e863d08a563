/** A request in parts through real daemons, from a developer's machine that no other node can dial. */
import assert from 'node:assert/strict'
import { test, type TestContext } from 'node:test'
import type { Client } from '../../src/client/api/client.ts'
import {
  BatchUploadResponse,
  RequestView,
  Status,
  type Event,
  type JobResult,
} from '../../src/wire/api/api.ts'
import { BuildReport } from '../../src/wire/jobs/build-report.ts'
import type { Derivation } from '../../src/wire/jobs/derivation.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { systemOfKernel } from '../../src/worker/probe/systems.ts'
import { ownClient } from '../node/nodes-here.ts'
import { derivation, requestId, requestWire } from '../scheduler/samples.ts'
import { openJobClient, scriptJob, textOf } from './job-client.ts'
import { freePort, openMesh, tcp, until, type Daemon, type Mesh } from './meshes.ts'
import { ManualClock } from '../node/manual-clock.ts'
import { turnOver } from '../store/support.ts'

const BUILD = requestId('build')

function job(
  name: string,
  script: string,
  options: Parameters<typeof derivation>[1] = {},
): Derivation {
  return {
    ...derivation(name, { args: ['-c', script], system: systemOfKernel(), ...options }),
    sealed: false,
  }
}

function put(client: Client, name: string, ...derivations: Derivation[]): Promise<RequestView> {
  const { graph } = requestWire('make', derivations)
  const body = { graph, partOf: BUILD, takesCopy: true }
  return client.send(RequestView, 'PUT', `/api/requests/${requestId(name)}`, body)
}

/** Reads a brief event stream on demand. */
function follow(t: TestContext, client: Client) {
  const events = client.events(BUILD, t.signal, () => undefined, { isBrief: true })
  const iterator = events[Symbol.asyncIterator]()
  const results = new Map<string, JobResult>()
  const next = async (): Promise<Event> => {
    const read = await iterator.next()
    assert(read.done !== true, 'the stream goes on')
    if (read.value.type === 'results')
      for (const one of read.value.results) results.set(one.name, one)
    return read.value
  }
  return {
    async result(name: string): Promise<JobResult> {
      for (;;) {
        const found = results.get(name)
        if (found !== undefined) return found
        await next()
      }
    },
    async end(): Promise<RequestView> {
      for (;;) {
        const event = await next()
        if (event.type === 'end') return event.request
      }
    },
  }
}

async function startBelow(t: TestContext, mesh: Mesh, root: Daemon): Promise<Client> {
  const below = { listen: 'none', parents: [root] }
  const [dev] = await Promise.all([
    mesh.start({ name: 'dev', role: 'client', args: ['--http', 'none'], ...below }),
    mesh.start({
      name: 'w1',
      role: 'worker',
      args: ['--isolation', 'host', '--http', 'none'],
      ...below,
    }),
  ])
  await mesh.desk(dev).untilReady('w1')
  return ownClient(t, { ready: dev.file })
}

test("open request: each part's sources reach the worker, its result returns, and the client's final report closes the request", async (t) => {
  await using mesh = await openMesh(t)
  const client = await startBelow(t, mesh, await mesh.start({ name: 'root', role: 'root,store' }))
  const first = await put(
    client,
    'first',
    job('bad', 'echo no; exit 3'),
    job('after', 'true', { after: ['bad'] }),
  )
  assert.deepEqual([first.id, first.isOpen, first.accepted], [BUILD, true, 'owned'])
  const stream = follow(t, client)
  assert.equal((await stream.result('bad')).failure?.logTail, 'no\n')
  const { outputs, failure } = await stream.result('after')
  assert.deepEqual([outputs, failure], [undefined, undefined])

  for (const name of ['one', 'two']) {
    const body = Buffer.from(name)
    await client.json(BatchUploadResponse, `/cas/${sha256(body)}`, {
      method: 'PUT',
      body,
      contentType: 'application/octet-stream',
    })
    const view = await put(client, name, job(name, 'tr a-z A-Z < $in0 > $out', { sources: [name] }))
    assert.deepEqual([view.id, view.outputs, view.failures], [BUILD, {}, []])
    const result = await stream.result(name)
    const text = await textOf(client, result)
    assert.deepEqual([text, result.node, result.cached], [name.toUpperCase(), 'w1', false])
  }
  await assert.rejects(put(client, 'clash', job('one', 'false')), { code: 'MESH0604' })
  assert.equal((await client.json(RequestView, `/api/requests/${requestId('two')}`)).id, BUILD)

  const counts = { localHit: 5, remoteHit: 0, remote: 2, local: 1, failed: 0 }
  const report = { counts, misses: [], local: [], slowest: [], failed: [] }
  const path = `/api/requests/${BUILD}/report`
  await client.send(RequestView, 'POST', path, { report, isLast: true })
  const end = await stream.end()
  assert.deepEqual([end.state, end.isOpen, end.outputs], ['done', false, {}])
  assert.deepEqual(await client.json(BuildReport, path), report)
  assert.deepEqual(
    (await client.json(RequestView.array(), '/api/requests')).map(({ id }) => id),
    [BUILD],
  )
  const whole = await client.json(RequestView, `/api/requests/${BUILD}?outputs=1`)
  assert.deepEqual(Object.keys(whole.outputs), ['one', 'two'])
  assert.equal((await follow(t, client).result('two')).node, 'w1', 'a late stream has all results')
})

test('open request: survives a root restart, and one cancel ends all parts', async (t) => {
  await using mesh = await openMesh(t)
  const options = { name: 'root', role: 'root,store', listen: tcp(await freePort()) }
  const root = await mesh.start(options)
  const client = await startBelow(t, mesh, root)
  await put(client, 'first', job('early', 'echo early > $out'))
  const stream = follow(t, client)
  await stream.result('early')
  await root.stop()
  await mesh.start(options)
  await until(
    'the root',
    async () => (await client.json(Status, '/api/status')).root.connected || undefined,
  )
  assert.equal((await put(client, 'second', job('late', 'echo late > $out'))).counts.total, 2)
  assert.notEqual((await stream.result('late')).outputs, undefined)

  await put(client, 'third', job('long', 'sleep 600'))
  await client.send(RequestView, 'POST', `/api/requests/${requestId('first')}/cancel`)
  assert.equal((await stream.result('long')).outputs, undefined)
  assert.equal((await stream.end()).state, 'cancelled')
  const { id, state, isOpen, counts } = await put(client, 'fourth', job('never', 'true'))
  assert.deepEqual([id, state, isOpen, counts.total], [BUILD, 'cancelled', false, 3])
})

test("open request: a colleague gets a cache hit from the worker's store, and a new build when that is gone", async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root' })
  const worker = (name: string): Promise<Daemon> =>
    mesh.start({ name, role: 'worker', args: ['--isolation', 'host'], parents: [root] })
  const begin = async (name: string) => {
    const dev = await mesh.start({ name, role: 'client', parents: [root] })
    return openJobClient(t, dev, { name, isResident: false })
  }
  const [w1, ann, bob] = await Promise.all([worker('w1'), begin('ann'), begin('bob')])
  await mesh.desk(root).untilReady('w1', 'ann', 'bob')
  await using _ = bob
  const [kept, lost] = [
    ['kept', 'echo kept > $out'],
    ['lost', 'echo lost > $out'],
  ] as const
  const [built] = await Promise.all([ann.run(...kept), ann.run(...lost)])
  await ann.jobs.queue.close()
  const hit = await bob.run(...kept)
  assert.deepEqual([hit.cached, await bob.textOf(hit)], [true, 'kept\n'])
  assert.deepEqual([built.cachedMs, hit.cachedMs], [undefined, built.buildMs ?? assert.fail()])

  await worker('w2')
  await mesh.desk(root).untilReady('w2')
  await w1.stop()
  const stale = await bob.run(...lost)
  await assert.rejects(bob.textOf(stale), { code: 'MESH0501' })
  const rebuilt = await bob.jobs.rebuild(scriptJob(...lost), 'lost', t.signal)
  assert.deepEqual([rebuilt.node, await bob.textOf(rebuilt)], ['w2', 'lost\n'])
  assert.equal((await bob.run(...lost)).node, 'w2')
})

test('open request: new jobs are batched into one part while earlier jobs are queued', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({
    name: 'root',
    role: 'root,worker',
    cpus: 1,
    args: ['--isolation', 'host'],
  })
  const desk = mesh.desk(root)
  await desk.untilReady('root')
  await using build = await openJobClient(t, root, { isResident: false })
  const { client, jobs } = build
  const clock = new ManualClock()
  const setTimer = t.mock.method(client.context.clock, 'setTimer', clock.setTimer.bind(clock))
  const send = t.mock.method(client, 'send')
  const run = (name: string): void =>
    void build.run(name, `sleep 600 # ${name}`).catch(() => undefined)
  const untilTotal = (total: number): Promise<RequestView> =>
    desk.untilRequest(
      `of ${total} jobs`,
      ({ counts }) => counts.total === total && counts.running === 1,
    )
  for (const name of ['a', 'b', 'c', 'd', 'e', 'f', 'g', 'h']) run(name)
  await untilTotal(8)
  // The root lists jobs before its response reaches the client, which would then set its timer after the step below.
  await send.mock.calls[0]?.result
  await turnOver()
  // The response to this part reports a running job.
  run('i')
  await turnOver()
  clock.step(500)
  await until('the second part', async () => send.mock.calls[1]?.result)
  await turnOver()

  for (const name of ['j', 'k']) {
    run(name)
    await turnOver()
  }
  assert.equal(send.mock.callCount(), 2)
  clock.step(500)
  await untilTotal(11)
  assert.equal(send.mock.callCount(), 3)
  setTimer.mock.restore()
  await jobs.queue.cancel(new Error('the test has ended'))
})
