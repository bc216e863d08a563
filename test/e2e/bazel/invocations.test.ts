/** The actions of one invocation share a request, through real daemons. */
import assert from 'node:assert/strict'
import { test, type TestContext } from 'node:test'
import * as z from 'zod'
import { encode, set } from '../../../src/gateway/grpc/protobuf.ts'
import { STATUS } from '../../../src/gateway/grpc/status.ts'
import * as m from '../../../src/gateway/reapi/messages.ts'
import { JobView, RequestView } from '../../../src/wire/api/api.ts'
import { BuildReport } from '../../../src/wire/jobs/build-report.ts'
import { checkActions, SMALL_LOGS } from '../../gateway/reapi/action-cases.ts'
import { invocationHeaders, RemoteClient } from '../../gateway/reapi/remote-client.ts'
import { ownClient } from '../../node/nodes-here.ts'
import { freePort, openMesh, tcp, until, type Daemon } from '../meshes.ts'
import * as proto from '../../../src/gateway/reapi/fields.ts'

const RANDOM = 'cat /proc/sys/kernel/random/uuid > o'

function clientOf(t: TestContext, { file }: Daemon, invocation: string): RemoteClient {
  const client = new RemoteClient(file.http ?? '', invocationHeaders(invocation))
  t.after(() => client[Symbol.asyncDispose]())
  return client
}

async function start(t: TestContext, { isProcess = false } = {}) {
  const mesh = await openMesh(t)
  t.after(() => mesh[Symbol.asyncDispose]())
  const rootOptions = { name: 'root', role: 'root,store', listen: tcp(await freePort()), isProcess }
  const root = await mesh.start(rootOptions)
  const devOptions = { name: 'dev', role: 'client', parents: [root], isProcess }
  const [dev] = await Promise.all([
    mesh.start(devOptions),
    mesh.start({ name: 'worker', role: 'worker', parents: [root], cpus: 2, args: SMALL_LOGS }),
  ])
  await mesh.desk(dev).untilReady('worker')
  const api = await ownClient(t, { ready: root.file })
  const requestsOf = async (invocation: string): Promise<RequestView[]> =>
    (await api.json(z.array(RequestView), '/api/requests')).filter(
      ({ name }) => name === `bazel ${invocation}`,
    )
  /** Waits until the invocation's single request satisfies `isSo`. */
  const untilOnly = (invocation: string, isSo: (request: RequestView) => boolean) =>
    until(`the request of ${invocation}`, async () => {
      const [request, ...others] = await requestsOf(invocation)
      assert.deepEqual(others, [])
      return request !== undefined && isSo(request) ? request : undefined
    })
  return { mesh, root, rootOptions, dev, devOptions, api, requestsOf, untilOnly }
}

test('reapi: an invocation is one request, which closes with a report', async (t) => {
  const { mesh, dev, api, requestsOf, untilOnly } = await start(t)
  const uuid = '3f2b8c1e-7a4d-4e0f-9b6a-5c1d2e3f4a5b'
  await checkActions(clientOf(t, dev, uuid))
  const link = new URL((await mesh.desk(dev).mesh('dashboard', uuid)).stdout)
  assert.equal(link.searchParams.get('to'), `/requests/${(await requestsOf(uuid))[0]?.id}`)

  const client = clientOf(t, dev, 'one')
  const actions = await Promise.all(
    [1, 2, 3, 4, 5].map((at) => client.action(`echo ${at} > o`, { outputs: ['o'] })),
  )
  const all = await Promise.all(actions.map((action) => client.execute(action)))
  assert.deepEqual(
    all.map(({ outputs }) => outputs['o']),
    ['1\n', '2\n', '3\n', '4\n', '5\n'],
  )
  const metadata = all[0]?.result.get(proto.ACTION_RESULT.executionMetadata)
  assert.equal(metadata?.get(proto.EXECUTED_ACTION_METADATA.worker), 'worker')
  const [first = encode()] = actions
  assert.equal((await client.execute(first)).isCached, true)
  assert.deepEqual(await client.cached(first), { o: '1\n' })

  // A flaky test is sent again, and runs again.
  const flaky = await client.action(`${RANDOM}; exit 3`, { outputs: ['o'] })
  const tries = [await client.execute(flaky), await client.execute(flaky)]
  assert.deepEqual(
    tries.map(({ exitCode }) => exitCode),
    [3, 3],
  )
  assert.notDeepEqual(tries[0]?.outputs, tries[1]?.outputs)
  const uncached = await client.action(`sleep 0.3; ${RANDOM}`, {
    outputs: ['o'],
    action: [set(proto.ACTION.doNotCache, true)],
  })
  const both = await Promise.all([client.execute(uncached), client.execute(uncached)])
  assert.notDeepEqual(both[0].outputs, both[1].outputs)

  await client[Symbol.asyncDispose]()
  const { id, state } = await untilOnly('one', ({ isOpen }) => isOpen === false)
  assert.equal(state, 'failed')
  const { counts, slowest } = await api.json(BuildReport, `/api/requests/${id}/report`)
  assert.deepEqual(counts, { localHit: 1, remoteHit: 1, remote: 7, local: 0, failed: 2 })
  assert.partialDeepStrictEqual(slowest[0], { file: '//app:main (Genrule)', node: 'worker' })
  const [job] = await api.json(z.array(JobView), `/api/jobs?request=${id}`)
  assert.match(job?.name ?? '', /^app_main\.Genrule-\w{10}$/)

  // A request has one priority, and either replaces cached results or does not.
  const fresh = clientOf(t, dev, 'fresh')
  const random = await fresh.action(RANDOM, { outputs: ['o'] })
  const skip = set(proto.EXECUTE_REQUEST.skipCacheLookup, true)
  const runs = [await fresh.execute(random, skip), await fresh.execute(random, skip)]
  assert.notDeepEqual(runs[0]?.outputs, runs[1]?.outputs)
  const urgent = set(
    proto.EXECUTE_REQUEST.executionPolicy,
    encode(set(proto.EXECUTION_POLICY.priority, -20)),
  )
  assert.deepEqual((await fresh.execute(random, urgent)).outputs, runs[1]?.outputs)
  assert.deepEqual(
    (await requestsOf('fresh')).map(({ priority, counts: { total } }) => [priority, total]),
    [
      [70, 1],
      [50, 2],
    ],
  )
})

test('reapi: a single action or a whole invocation can be cancelled', async (t) => {
  const { dev, api, untilOnly } = await start(t)
  const client = clientOf(t, dev, 'left')
  const [one, other] = await Promise.all(
    [1, 2].map(async (at) => client.begin(await client.action(`sleep 10${at}`))),
  )
  assert(one !== undefined && other !== undefined)
  await other.untilStage(proto.EXECUTION_STAGE.executing)
  const cancel = `/${m.OPERATIONS_SERVICE}/CancelOperation`
  await client.grpc.call(cancel, encode(set(proto.GET_OPERATION_REQUEST.name, one.name)))
  assert.equal((await client.wait(one.name)).status, STATUS.cancelled)
  await untilOnly('left', ({ counts }) => counts.cancelled === 1 && counts.running === 1)
  assert.equal((await client.run('echo more')).stdout, 'more\n')
  // Ctrl-C.
  await other.giveUp()
  await client[Symbol.asyncDispose]()
  await untilOnly('left', ({ state }) => state === 'cancelled')

  const stopped = clientOf(t, dev, 'stopped')
  const running = stopped.run('sleep 103')
  const { id } = await untilOnly('stopped', () => true)
  await api.send(RequestView, 'POST', `/api/requests/${id}/cancel`)
  for (const { message } of [await running, await stopped.run('echo later')])
    assert.match(message, /^MESH0304: somebody has cancelled/)
})

test('reapi: an invocation survives restarts of its node and of the root', async (t) => {
  const { mesh, root, rootOptions, dev, devOptions, api, untilOnly } = await start(t, {
    isProcess: true,
  })
  const before = clientOf(t, dev, 'long')
  const done = await before.run('echo done')
  const { id } = await untilOnly('long', () => true)
  await api.send(RequestView, 'POST', `/api/requests/${id}/hold`, {})
  const held = await before.begin(await before.action('echo held'))
  before.grpc.session.on('error', () => undefined)
  await dev.kill()

  const restarted = await mesh.start(devOptions)
  await mesh.desk(restarted).untilReady('worker')
  const client = clientOf(t, restarted, 'long')
  const waiting = client.wait(held.name)
  assert.equal((await client.wait(done.name)).stdout, 'done\n')
  await api.send(RequestView, 'POST', `/api/requests/${id}/release`)
  assert.equal((await waiting).stdout, 'held\n')
  assert.equal((await client.wait(`${id}/absent`)).status, STATUS.notFound)

  // The node keeps these parts until the root is back.
  await root.kill()
  const kept = await Promise.all(
    ['a', 'b'].map(async (word) => client.begin(await client.action(`echo ${word}`))),
  )
  await mesh.start(rootOptions)
  const ended = await Promise.all(kept.map(({ name }) => client.wait(name)))
  assert.deepEqual(
    ended.map(({ stdout }) => stdout),
    ['a\n', 'b\n'],
  )
  await untilOnly('long', ({ counts }) => counts.built === 4)
})
