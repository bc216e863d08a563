/** Whatever has a name can be read, however late its blobs are announced. */
import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { cp } from 'node:fs/promises'
import { test } from 'node:test'
import { z } from 'zod'
import { until } from '../../scripts/cluster.ts'
import { systemOfKernel } from '../../src/worker/probe/systems.ts'
import { NodeView, RequestView } from '../../src/wire/api/api.ts'
import { LogLocation } from '../../src/wire/logs/log-messages.ts'
import * as events from '../gateway/bes/events.ts'
import { connectTo } from '../gateway/reapi/grpc-client.ts'
import { get, startChild, untilConnected, UNANNOUNCED } from '../node/blobs/unannounced.ts'
import { startNode, type NodeHere } from '../node/nodes-here.ts'
import { Desk, freePort, submitted, tcp } from './meshes.ts'
import { printed } from './roots/several-roots.ts'

const deskAt = ({ ready }: NodeHere): Desk => new Desk({ file: ready })
const graph = (script: string): string => `mesh = 1
[derivation.job]
builder = "/bin/sh"
args = ["-c", "${script}"]
sealed = false
`

test('late announcements: through a relay', async (t) => {
  const root = await startNode(t, 'root', { ...UNANNOUNCED, roles: 'root' })
  const relay = await startChild(t, root, 'relay', { ...UNANNOUNCED, roles: 'relay' })
  const annNode = await startChild(t, relay, 'ann', UNANNOUNCED)
  const benNode = await startChild(t, root, 'ben', UNANNOUNCED)
  const flags = [
    '--system',
    systemOfKernel(),
    '--isolation',
    'host',
    '--ignore-changes',
    '/usr,/var/lib/dpkg',
  ]
  const w1 = await startChild(t, root, 'w1', { ...UNANNOUNCED, roles: 'worker', flags })
  using ann = deskAt(annNode)
  using ben = deskAt(benNode)
  await ben.untilReady('w1')
  // A result from before this scan is no cache hit once its worker is offline.
  await until('w1 to scan its files', async () => {
    const nodes = await ben.ask(NodeView.array(), '/api/nodes')
    return nodes?.find(({ name }) => name === 'w1')?.hostFiles?.[0]
  })

  await t.test('the result of a failed job', async () => {
    const file = ann.write('fails.mesh.toml', graph('echo data > kept.txt; exit 4'))
    const ended = await ann.mesh('submit', file, '--keep-failed', '--json')
    const cid = z.string().parse(submitted(ended).failures[0]?.['kept'])
    await printed(ben, 'get', cid, '-o', 'kept')
    assert.equal(ben.read('kept/work/kept.txt'), 'data\n')
  })

  await t.test('the events of a build', async () => {
    await using bazel = connectTo(annNode.ready.http)
    const stream = events.streamOf(randomUUID(), [events.printed('said\n'), events.finished(0)])
    await events.publish(bazel, stream)
    const builds = await ben.ask(RequestView.array(), '/api/requests')
    const id = builds?.find(({ build }) => build?.events !== undefined)?.id
    assert.equal((await get(benNode, `/api/requests/${id}/console`)).text, 'said\n')
  })

  await t.test('an image', async () => {
    const cid = await printed(ann, 'image', 'capture', 'sh')
    assert.match(await printed(ben, 'ls', cid.trim()), /bin/)
  })

  // From here on, the only copies are those that ann's node has downloaded.
  const text = graph('echo a word; echo made > $out')
  const { request } = submitted(await ann.mesh('submit', ann.write('g.mesh.toml', text), '--json'))
  const target = await ann.ask(LogLocation, `/api/jobs/${(await ann.job('job')).id}/log-target`)
  assert.equal((await get(annNode, `/cas/${target?.blob?.digest}?fetch=1`)).status, 200)
  await w1.stop()

  await t.test('a log', async () => {
    assert.match(await printed(ben, 'logs', `${request}/job`), /^a word$/m)
  })

  await t.test('an entry of the action cache', async () => {
    const again = await ben.mesh('submit', ben.write('g.mesh.toml', text), '--json')
    assert.deepEqual(submitted(again).jobs, { built: 0, cached: 1, failed: 0, cancelled: 0 })
    assert.equal(ben.read('result/job'), 'made\n')
  })
})

test('late announcements: between nodes without listeners, also after a restart of the root', async (t) => {
  const ports = ['--listen', tcp(await freePort()), '--http', '127.0.0.1:0']
  const root = await startNode(t, 'root', { ...UNANNOUNCED, flags: ports })
  const flags = ['--listen', 'none', '--http', 'none']
  const annNode = await startChild(t, root, 'ann', { ...UNANNOUNCED, flags })
  const benNode = await startChild(t, root, 'ben', { ...UNANNOUNCED, flags })
  using ann = deskAt(annNode)
  using ben = deskAt(benNode)
  const put = async (name: string): Promise<string> => {
    ann.write(`${name}/file`, name)
    return (await printed(ann, 'put', name)).trim()
  }
  const [first, second] = [await put('first'), await put('second')]
  await printed(ben, 'get', first, '-o', 'first')
  assert.equal(ben.read('first/file'), 'first')

  await root.stop()
  await startNode(t, 'root', {
    ...UNANNOUNCED,
    flags: ports,
    prepare: (directory) => cp(root.directory, directory, { recursive: true }),
  })
  await Promise.all([annNode, benNode].map(untilConnected))
  await printed(ben, 'get', second, '-o', 'second')
  assert.equal(ben.read('second/file'), 'second')
})
