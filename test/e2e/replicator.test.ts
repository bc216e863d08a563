/** Copies are repaired through real daemons while workers and store nodes are killed. */
import assert from 'node:assert/strict'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { systemOfKernel } from '../../src/worker/probe/systems.ts'
import { FsLayout } from '../../src/store/fs/layout.ts'
import { RequestView, Status } from '../../src/wire/api/api.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { ownClient } from '../node/nodes-here.ts'
import { derivation, requestId, requestWire } from '../scheduler/samples.ts'
import { order, send } from './caches/cache-client.ts'
import { freePort, openMesh, tcp, until, type Daemon } from './meshes.ts'

const pathOf = (node: Daemon, text: string): string =>
  new FsLayout(join(node.directory, 'store')).blob(sha256(text))

const untilHas = (node: Daemon, texts: readonly string[]): Promise<true> =>
  until(
    `copies at ${node.file.name}`,
    async () => texts.every((text) => existsSync(pathOf(node, text))) || undefined,
  )

test('replicator: outputs of an open request outlive their worker and each keeper', async (t) => {
  await using mesh = await openMesh(t)
  const ofRoot = { name: 'root', role: 'root', listen: tcp(await freePort()) }
  let root = await mesh.start(ofRoot)
  const store = (name: string): Promise<Daemon> =>
    mesh.start({ name, role: 'store', parents: [root], isProcess: true })
  // No node can dial the workers.
  const worker = (name: string): Promise<Daemon> =>
    mesh.start({
      name,
      role: 'worker',
      parents: [root],
      isProcess: true,
      listen: 'none',
      args: ['--isolation', 'host', '--http', 'none'],
    })
  const [s1, s2, w1] = await Promise.all([store('s1'), store('s2'), worker('w1')])
  await mesh.desk(root).untilReady('s1', 's2', 'w1')
  const scripts = {
    file: 'echo object > $out',
    tree: 'mkdir -p $out/lib; echo deep > $out/lib/a',
  }
  const texts = ['object\n', 'deep\n']
  const { graph } = requestWire(
    'make',
    Object.entries(scripts).map(([name, script]) => ({
      ...derivation(name, { args: ['-c', script], system: systemOfKernel() }),
      sealed: false,
    })),
  )
  const client = await ownClient(t, { ready: root.file })
  await client.send(RequestView, 'PUT', `/api/requests/${requestId('part')}`, {
    graph,
    partOf: requestId('build'),
    takesCopy: true,
  })
  await Promise.all([untilHas(s1, texts), untilHas(s2, texts)])

  await t.test('pinned content is replicated to a second node', async () => {
    const pinned = ['pinned']
    const digest = sha256('pinned')
    await send(
      `http://localhost/cas/${digest}`,
      {
        method: 'PUT',
        socketPath: s1.file.socket,
        headers: { 'content-type': 'application/octet-stream' },
      },
      'pinned',
    )
    await order(s1, 'pins', { digest, kind: 'file', label: '' })
    await untilHas(s2, pinned)
  })

  await Promise.all([w1.kill(), s1.kill(), root.stop()])
  root = await mesh.start(ofRoot)
  const s3 = await store('s3')
  await untilHas(s3, texts)
  await s2.kill()
  const s4 = await store('s4')
  await untilHas(s4, texts)
  const desk = mesh.desk(root)
  await until(
    'no copy to wait',
    async () => (await desk.ask(Status, '/api/status'))?.copies?.waiting === 0 || undefined,
  )
  assert.match((await desk.mesh('status')).stdout, /^ {2}copies {3}(none|\d+) waiting$/m)
})
