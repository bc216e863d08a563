/** This version opens what the last release stores: builds and their events, logins, results as cache entries, and the client's cache. */
import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { test } from 'node:test'
import { RequestView } from '../../src/wire/api/api.ts'
import { order, send } from '../e2e/caches/cache-client.ts'
import { lastBuild, outcomesOf, succeeds } from '../e2e/compiles.ts'
import { openMesh, submitted } from '../e2e/meshes.ts'
import { finished, printed, publish, started, streamOf } from '../gateway/bes/events.ts'
import { RemoteClient } from '../gateway/reapi/remote-client.ts'
import { lacks } from '../support/needs.ts'
import { releasedPrograms } from './released.ts'

const GRAPH = `mesh = 1
[derivation.drawn]
builder = "/bin/sh"
args = ["-c", "cat /proc/sys/kernel/random/uuid > $out"]
`

test(
  'compat: builds, logins and compiles of the last release outlast an upgrade',
  { skip: lacks('cc', 'make') },
  async (t) => {
    await using mesh = await openMesh(t)
    const programs = await releasedPrograms()
    const options = { name: 'root', role: 'root,worker,store', isProcess: true }
    const old = await mesh.start({ ...options, programs })
    const desk = mesh.desk(old)
    await desk.untilReady('root')
    desk.write('a.c', '#include <stdio.h>\nint a = EOF;\n')
    desk.write('graph.mesh.toml', GRAPH)
    await succeeds(
      desk,
      `${programs}/mesh submit graph.mesh.toml && ${programs}/mesh make a.o && mv a.o old.o`,
    )
    const drawn = desk.read('result/drawn')
    const id = randomUUID()
    {
      await using client = new RemoteClient(old.file.http)
      await publish(client.grpc, streamOf(id, [started(1), printed('of Bazel'), finished(3)]))
    }
    await desk.untilRequest('failed', ({ state }) => state === 'failed')
    const code = new URL((await desk.mesh('dashboard')).stdout).hash.slice(1)
    const { headers } = await send(`${old.file.http}/login`, { method: 'POST' }, code)
    const [cookie = ''] = headers['set-cookie']?.[0]?.split(';') ?? []
    const buildsAt = async (node: typeof old) =>
      RequestView.array()
        .parse(await order(node, 'requests'))
        .map(({ name, state, counts, build }) => ({ name, state, counts, build }))
    const builds = await buildsAt(old)
    assert.equal(builds.length, 3)
    await old.stop()

    const root = await mesh.start(options)
    await desk.untilReady('root')
    assert.deepEqual(await buildsAt(root), builds)
    const page = await send(`${root.file.http}/api/requests/${id}/console`, {
      headers: { cookie },
    })
    assert.equal(String(page.body), 'of Bazel')
    assert.equal(submitted(await desk.mesh('submit', 'graph.mesh.toml', '--json')).jobs.cached, 1)
    assert.equal(desk.read('result/drawn'), drawn)
    assert.deepEqual(outcomesOf(await lastBuild(desk)), { remote: 1 })
    await succeeds(desk, 'mesh make a.o && cmp a.o old.o && rm a.o')
    assert.deepEqual(outcomesOf(await lastBuild(desk)), { localHit: 1 })
  },
)
