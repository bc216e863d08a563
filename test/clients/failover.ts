/** make, Bazel, the dashboard's stream and a bucket keep working when the leader's machine is lost. */
import assert from 'node:assert/strict'
import { readFileSync, rmSync } from 'node:fs'
import { get } from 'node:http'
import { join } from 'node:path'
import { test } from 'node:test'
import { Bazel } from '../e2e/bazel/bazel.ts'
import { untilSaved } from '../e2e/bucket/bucket-mesh.ts'
import { lastBuild, outcomesOf, succeeds } from '../e2e/compiles.ts'
import { joinRoot } from '../e2e/join-root.ts'
import { openMesh, until } from '../e2e/meshes.ts'
import { SeveralRoots, untilRoots } from '../e2e/roots/several-roots.ts'
import { startEtcd } from '../support/etcd.ts'
import { lacks } from '../support/needs.ts'
import { startS3Server } from '../support/s3-server.ts'

const SOURCES = 60
const skip = lacks('etcd', 'etcdctl', 'bazel', 'make', 'gcc', 'an S3 server')

test('failover: real clients keep working after the leader is lost', { skip }, async (t) => {
  await using server = await startS3Server()
  await using bucket = await server.createBucket('failover')
  await using mesh = await openMesh(t)
  await using etcd = await startEtcd(mesh.directory)
  const roots = new SeveralRoots(mesh)
  const first = await roots.start('r1', '--etcd', etcd.urls.join())
  await roots.add('r2')
  const roles = { w1: 'worker', store: 'store', dev: 'client' }
  for (const [name, role] of Object.entries(roles)) await joinRoot(mesh, first, { name, role })
  const [dev] = await Promise.all([
    mesh.start({ name: 'dev', isProcess: true }),
    mesh.start({ name: 'w1', isProcess: true, cpus: 2 }),
    mesh.start({ name: 'store', isProcess: true, args: [...bucket.args] }),
  ])
  const desk = mesh.desk(dev)
  await desk.untilReady('w1', 'store')
  await untilRoots(desk, 'r1:leader', 'r2:standby')

  let shown = ''
  const live = get(
    { socketPath: dev.file.socket, path: '/api/live?watch=/api/requests' },
    (response) =>
      response.on('data', (bytes) => (shown += String(bytes))).on('error', () => undefined),
  )
  t.after(() => live.destroy())
  await using bazel = new Bazel(join(mesh.directory, 'bazel/work'), dev)
  bazel.write(
    'slow/BUILD',
    `genrule(name = "a", outs = ["a.txt"], cmd = "sleep 40; echo a > $@")
genrule(name = "b", srcs = [":a"], outs = ["b.txt"], cmd = "cat $< $< > $@")`,
  )
  const built = bazel.build('//slow:b')
  await desk.untilRequest('running', ({ counts }) => counts.running > 0)
  const names = Array.from({ length: SOURCES }, (_, at) => `s${at}`)
  for (const name of names)
    desk.write(`${name}.c`, `int ${name}(void) { return ${name.slice(1)}; }\n`)
  desk.write('Makefile', `all: ${names.join('.o ')}.o\n`)
  const env = { MESH_CC_CACHE: join(mesh.directory, 'cc') }
  const made = succeeds(desk, 'mesh make -s -j4', env)
  await until('a compile', async () =>
    (await desk.jobs()).find(({ name, state }) => /^s\d/.test(name) && state === 'done'),
  )

  await roots.kill('r1')
  rmSync(first.directory, { recursive: true })
  const { code, text } = await built
  assert.equal(code, 0, text)
  assert.equal(readFileSync(join(bazel.directory, 'bazel-bin/slow/b.txt'), 'utf8'), 'a\na\n')
  await made
  t.diagnostic(JSON.stringify(outcomesOf(await lastBuild(desk, env))))
  await succeeds(
    desk,
    'for source in *.c; do cc -c -o local.tmp $source && cmp local.tmp ${source%c}o || exit; done',
  )
  const { stdout } = await desk.mesh('run', '--', 'echo', 'after')
  assert.equal(stdout, 'after\n')
  const last = await desk.untilRequest('done', ({ state }) => state === 'done')
  await until('the dashboard to show it', async () => shown.includes(last.id) || undefined)
  await untilSaved(desk, ({ usedBytes }) => usedBytes > 0)
})
