/** Signed requests and their extensions on the way through a relay of this version, and through one of 0.5. */
import assert from 'node:assert/strict'
import { test, type TestContext } from 'node:test'
import { RequestView } from '../../src/wire/api/api.ts'
import { DEFAULT_LIMITS, DEFAULT_NEEDS, GraphJson } from '../../src/wire/jobs/derivation.ts'
import { send } from '../e2e/caches/cache-client.ts'
import { openMesh, submitted, until, type Daemon } from '../e2e/meshes.ts'
import { invocationHeaders, RemoteClient } from '../gateway/reapi/remote-client.ts'
import { RELEASE_0_5, releasedPrograms } from './released.ts'

const GRAPH = `mesh = 1
[derivation.fails]
builder = "/bin/sh"
args = ["-c", "exit 1"]
sealed = false
[derivation.top]
builder = "/bin/sh"
args = ["-c", "echo $MESH_MISSING_INPUTS > $out"]
inputs.in = { output = "fails", optional = true }
sealed = false
`
const CHANGED =
  /is not what its user has signed.*upgrade mesh-node on dev, and on the relays above it/

/** Starts a root, and below its relay a client and a worker. The nodes in `released` run 0.5. */
async function openTree(t: TestContext, ...released: readonly string[]) {
  const programs = await releasedPrograms(RELEASE_0_5)
  const stack = new AsyncDisposableStack()
  const mesh = stack.use(await openMesh(t))
  const start = (name: string, role: string, ...parents: readonly Daemon[]) =>
    mesh.start({ name, role, parents, ...(released.includes(name) && { programs }) })
  const root = await start('root', 'root,store')
  const relay = await start('relay', 'relay', root)
  const [dev] = await Promise.all([start('dev', 'client', relay), start('w1', 'worker', relay)])
  const desk = mesh.desk(dev)
  await desk.untilReady('w1')
  const put = (id: string, extensions: object, options = {}) =>
    send(
      `http://mesh/api/requests/${id}`,
      {
        socketPath: dev.file.socket,
        method: 'PUT',
        headers: { 'content-type': 'application/json' },
      },
      JSON.stringify({ graph: graphWith(extensions), ...options }),
    )
  const untilState = (id: string, state: string) =>
    until(`${id} to be ${state}`, async () => {
      const request = await desk.ask(RequestView, `/api/requests/${id}`)
      return request?.state === state ? request : undefined
    })
  const [restartRoot, asyncDispose] = [
    async () => {
      await root.stop()
      return mesh.desk(await start('root', 'root,store'))
    },
    () => stack.disposeAsync(),
  ]
  return { dev, desk, put, untilState, restartRoot, [Symbol.asyncDispose]: asyncDispose }
}

const graphWith = (extensions: object) => ({
  ...{ v: 1, name: 'g', wanted: ['job'] },
  derivations: [
    {
      ...{ name: 'job', builder: '/bin/sh', args: ['-c', ': > $out'], env: {}, inputs: {} },
      ...{ outputs: ['out'], system: 'any', hosts: [], variants: [], tools: [] },
      ...{ network: false, sealed: false, needs: DEFAULT_NEEDS, run: DEFAULT_LIMITS, extensions },
    },
  ],
})

for (const released of [[], ['relay'], ['dev'], ['root']])
  test(
    `compat: optional inputs and the parts of a build arrive whole, with 0.5 on ${released[0] ?? 'no node'}`,
    { timeout: 120_000 },
    async (t) => {
      await using tree = await openTree(t, ...released)
      const { desk, dev } = tree
      desk.write('graph.mesh.toml', GRAPH)
      const { jobs } = submitted(
        await desk.mesh('submit', 'graph.mesh.toml', '--keep-going', '--json'),
      )
      assert.deepEqual(jobs, { built: 1, cached: 0, failed: 1, cancelled: 0 })
      await using client = new RemoteClient(dev.file.http ?? '', invocationHeaders('whole'))
      for (const word of ['a', 'b'])
        assert.equal((await client.run(`echo ${word}`)).stdout, `${word}\n`)
      const requests = (await desk.ask(RequestView.array(), '/api/requests')) ?? []
      assert.deepEqual(
        requests.map(({ notices }) => notices),
        [[], []],
      )
    },
  )

test('compat: a relay of 0.5 drops no field silently', { timeout: 120_000 }, async (t) => {
  await using tree = await openTree(t, 'relay')
  assert.equal((await tree.put('r-optional', { optional: { later: 1 } })).status, 200)
  assert.match((await tree.untilState('r-optional', 'done')).notices.join(), CHANGED)

  const refused = await tree.put('r-required', { required: { later: 1 } })
  assert.match(
    String(refused.body),
    /MESH0210.*job requires the extension \\"later\\", and the version of relay has no extensions/,
  )
})

for (const released of [[], ['w1']])
  test(
    `compat: unknown extensions pass a relay, and keep the job from a worker of ${released.length > 0 ? '0.5' : 'this version'}`,
    { timeout: 120_000 },
    async (t) => {
      await using tree = await openTree(t, ...released)
      const optional = { optional: { later: { list: 1, text: 'ä' } } }
      await tree.put('r-optional', optional)
      assert.deepEqual((await tree.untilState('r-optional', 'done')).notices, [])

      // The same job with a required extension is no cache hit.
      const required = { required: { later: [1, 2] } }
      await tree.put('r-required', required)
      await tree.untilState('r-required', 'waiting')
      const why = await until('the reason', async () => {
        const { stdout } = await tree.desk.mesh('why', 'r-required/job')
        return stdout.includes('requires the extension') ? stdout : undefined
      })
      assert.match(why, /the job requires the extension "later": upgrade mesh-node on a worker/)
      assert.doesNotMatch(why, /newer-mesh-for/)

      await tree.put('r-unqueued', { required: { other: true } }, { noWait: true })
      assert.match(
        JSON.stringify(await tree.untilState('r-unqueued', 'failed')),
        /its version or its sandbox lacks the job's extension/,
      )

      const desk = await tree.restartRoot()
      for (const [id, extensions] of Object.entries({ optional, required })) {
        const graph = await desk.ask(GraphJson, `/api/requests/r-${id}/graph`)
        assert.deepEqual(graph?.derivations[0]?.extensions, extensions)
      }
    },
  )
