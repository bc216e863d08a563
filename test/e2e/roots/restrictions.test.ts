/** Neither a restore nor a reused name loosens a restriction silently. */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { test } from 'node:test'
import { run } from '../../../scripts/cluster.ts'
import { Workplace } from '../../cli/mesh-process.ts'
import { lacks } from '../../support/needs.ts'
import { MESH_NODE } from '../../support/programs.ts'
import { startS3Server } from '../../support/s3-server.ts'
import { throwAway, untilProblem, untilSaved } from '../bucket/bucket-mesh.ts'
import { CacheClient, makeToken, order, untilReplicas } from '../caches/cache-client.ts'
import { joinRoot } from '../join-root.ts'
import { openMesh, problem, submitted, until } from '../meshes.ts'
import { printed, SeveralRoots } from './several-roots.ts'

test(
  'restore: restoring an older backup does not undo revocations or cache clears',
  { skip: lacks('an S3 server') },
  async (t) => {
    await using server = await startS3Server()
    await using bucket = await server.createBucket('restored')
    await using mesh = await openMesh(t)
    const roots = new SeveralRoots(mesh)
    const root = await roots.start('root', '--vm-member', 'pr-*', '--registry', 'none')
    const desk = mesh.desk(root)
    const startStore = (name: string) => mesh.start({ name, args: [...bucket.args, '--endpoint'] })
    for (const name of ['s1', 's2']) await joinRoot(mesh, root, { name, role: 'store,client' })
    const store = await startStore('s1')
    const putImage = (name: string) => {
      const at = mesh.desk(store)
      at.write('layer/name', name)
      return printed(at, 'image', 'put', name, 'layer', '--system', 'any')
    }
    await order(root, 'caches/main', {})
    const good = await makeToken(root, { name: 'good', mayWrite: true })
    const bad = await makeToken(root, { name: 'bad', mayWrite: true })
    await untilReplicas(root, 's1')
    const clientOf = ({ file }: typeof store, { text }: typeof good) =>
      new CacheClient(file.http, { token: text })
    assert.equal(await clientOf(store, bad).put('poison', 'x'), 200)
    assert.equal(await clientOf(store, good).put('key', 'v'.repeat(5_000)), 200)
    await untilSaved(desk, ({ usedBytes }) => usedBytes > 0)
    const token = (await printed(desk, 'token', 'create', '-q', '--uses', '9')).trim()
    const joinThief = () =>
      run(MESH_NODE, [
        'join',
        '--new-key',
        '--data',
        join(mesh.directory, 'thief'),
        '--name',
        'thief',
        token,
      ])
    await printed(desk, 'backup', 'file')

    assert.equal((await joinThief()).code, 0)
    assert.match(
      await printed(desk, 'nodes', 'revoke', 'thief'),
      /last 5 minutes are no longer cache hits/,
    )
    await printed(desk, 'token', 'revoke', bad.id)
    await order(root, 'caches/main/clear', { by: 'token:bad' })
    await putImage('later')
    await untilSaved(desk, ({ images }) => images === 1)
    await store.stop()
    await throwAway(root)
    const restored = await run(MESH_NODE, [
      'restore',
      join(desk.directory, 'file'),
      '--data',
      root.directory,
    ])
    assert.match(restored.stderr, /tokens are suspended/)
    await roots.start('root')
    await untilProblem(desk, /mesh root confirm-restore/)
    assert.match((await joinThief()).stderr, /join token is suspended/)
    assert.match(
      await printed(desk, 'root', 'ls'),
      /vm-members = \["pr-\*"\][^]*allow = \["none"\]/,
    )

    const back = await startStore('s1')
    await until(
      'the suspension',
      async () => (await clientOf(back, good).get('key')) === 401 || undefined,
    )
    await until(
      'the revocations',
      async () =>
        (await printed(desk, 'token', 'ls')).match(/ revoked/g)?.length === 2 || undefined,
    )
    await printed(desk, 'root', 'confirm-restore')
    assert.match((await joinThief()).stderr, /join token was revoked/)
    await putImage('new')
    await untilSaved(desk, ({ images }) => images === 2)
    await back.stop()
    const fresh = await startStore('s2')
    await clientOf(fresh, good).untilHit('key')
    assert.equal(await clientOf(fresh, good).get('poison'), 404)
    assert.equal(await clientOf(fresh, bad).put('poison', 'y'), 401)
    await untilSaved(desk, ({ images }) => images === 2)
  },
)

test("names: a member does not get the requests of its name's former holder", async (t) => {
  await using mesh = await openMesh(t)
  const desk = mesh.desk(await mesh.start({ name: 'root', role: 'root,worker,store', cpus: 1 }))
  const logIn = async (): Promise<Workplace> => {
    const ann = new Workplace({})
    const token = await printed(desk, 'token', 'create', '-q', '--role', 'client')
    await ann.mesh('login', '--name', 'ann', token.trim())
    assert.match((await ann.mesh('whoami', '--json')).stdout, /"user":"ann"/)
    return ann
  }
  using former = await logIn()
  const graph = `mesh = 1\n[derivation.a]\nbuilder = "/bin/sh"\nargs = ["-c", 'echo private; echo > $out']\nsealed = false\n`
  const { request } = submitted(
    await former.mesh('submit', '--json', former.write('a.mesh.toml', graph)),
  )
  assert.match((await former.mesh('logs', request)).stdout, /private/)
  for (const verb of ['revoke', 'forget']) await printed(desk, 'nodes', verb, 'ann')
  using next = await logIn()
  for (const verb of ['logs', 'cancel'])
    assert.equal(problem(await next.mesh(verb, '--json', request)).code, 'MESH0603')
})
