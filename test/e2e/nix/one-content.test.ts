/** A store path has one content in a mesh, which each node serves at once. */
import assert from 'node:assert/strict'
import { existsSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { FsLayout } from '../../../src/store/fs/layout.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { startEtcd } from '../../support/etcd.ts'
import { lacks } from '../../support/needs.ts'
import { joinRoot } from '../join-root.ts'
import { openMesh, problem, submitted, until } from '../meshes.ts'
import { printed, SeveralRoots, untilRoots } from '../roots/several-roots.ts'
import { Contents, servedBy } from './contents.ts'
import { Nix, openNix } from './nix.ts'

const distinct = (lines: readonly string[]): string[] => [...new Set(lines)]

test('nix: one content for each store path', async (t) => {
  await using mesh = await openMesh(t)
  const ann = openNix(t, join(mesh.directory, 'ann'))
  if (ann === undefined) return
  const bob = new Nix(join(mesh.directory, 'bob'))
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  const parents = [root]
  const worker = await mesh.start({ name: 'w1', role: 'worker', parents, listen: 'none' })
  await joinRoot(mesh, root, { name: 'dev', role: 'client', flags: ['--supply'] })
  const dev = await mesh.start({ name: 'dev', listen: 'none' })
  const [desk, operator] = [mesh.desk(dev), mesh.desk(root)]
  await operator.untilReady('w1')
  const of = (tag: string) => [new Contents(ann, tag), new Contents(bob, tag)] as const

  await t.test('each node serves what was needed only to build, at once', async () => {
    const [own] = of('served')
    const tool = await own.path('tool')
    assert.deepEqual(await own.lines(desk, 'product'), ['served tool'])
    const hashes = [await servedBy(root, tool), await servedBy(dev, tool)]
    await own.nix.lines('nix-store', '-r', await own.drv('tool'))
    const { hash } = await own.nix.known(tool)
    assert.deepEqual([...hashes, await servedBy(worker, tool)], [hash, hash, hash])
  })

  await t.test('a build that ends after an import gets the imported content', async () => {
    const [first, second] = of('race')
    const waiting = first.lines(desk, 'left')
    await desk.untilRequest('the first', ({ name }) => name === 'race-left')
    const imported = (await second.build('random')).trimEnd()
    assert.equal((await second.lines(desk, 'right'))[1], imported)
    const gate = await mesh.start({
      name: 'w2',
      role: 'worker',
      parents,
      args: ['--feature', 'gate'],
    })
    assert.equal((await waiting)[1], imported)
    assert.deepEqual(distinct(await first.lines(desk, 'both')), [imported])
    const path = await first.path('random')
    const { hash } = await bob.known(path)
    for (const node of [root, dev, gate]) assert.equal(await servedBy(node, path), hash)
  })

  await t.test("a local output that differs from the mesh's is not used", async () => {
    const [first, second] = of('local')
    const [, built] = await first.lines(desk, 'left')
    const [, other] = (await second.build('right')).trimEnd().split('\n')
    assert.notEqual(other, built)
    // Only the output that was built locally has seen the other content.
    assert.deepEqual(await second.lines(desk, 'both'), [built, built, other])
  })

  await t.test('the outputs of one build are imported together', async () => {
    const [first, second] = of('pair')
    const text = (await first.build('pair')).trimEnd()
    await first.lines(desk, 'usesOut')
    assert.deepEqual(await second.lines(desk, 'usesBoth'), [text, text])
  })

  await t.test(
    'an operator drops a path, and all that refers to it gets the next build',
    async () => {
      const [own] = of('drop')
      const [, bad] = await own.lines(desk, 'left')
      const path = await own.path('random')
      const served = await servedBy(dev, path)
      assert.equal(problem(await desk.mesh('drop', '--json', path)).code, 'MESH0603')
      assert.equal(problem(await operator.mesh('drop', '--json', 'random')).code, 'MESH0002')
      const unknown = await own.path('both')
      assert.equal(problem(await operator.mesh('drop', '--json', path, unknown)).code, 'MESH0601')
      assert.equal(await servedBy(dev, path), served)

      assert.match(await printed(operator, 'drop', path), new RegExp(`^dropped ${path}\n`))
      for (const node of [root, dev]) assert.equal(await servedBy(node, path), undefined)
      const [fresh, left, right] = await own.lines(desk, 'both')
      assert.notEqual(fresh, bad)
      assert.deepEqual([left, right], [bad, fresh])
      assert.notEqual((await servedBy(dev, path)) ?? served, served)
    },
  )

  await t.test('a drop takes the other outputs of the build along', async () => {
    const [own] = of('siblings')
    const [before] = await own.lines(desk, 'usesBoth')
    const paths = [await own.path('pair'), await own.path('pair', 'debug')]
    const { stdout } = await operator.mesh(
      'drop',
      '--json',
      paths[0] ?? '',
      await own.path('usesBoth'),
    )
    assert.deepEqual(JSON.parse(stdout).dropped, [paths[0], await own.path('usesBoth'), paths[1]])
    const after = await own.lines(desk, 'usesBoth')
    for (const path of paths) assert.notEqual(await servedBy(dev, path), undefined)
    assert.equal(distinct(after).length, 1)
    assert.notEqual(after[0], before)
  })

  await t.test('the only store node keeps a copy of what a worker has built', async () => {
    const [own] = of('kept')
    submitted(await own.submit(desk, 'product'))
    const digest = sha256('kept tool\n')
    const blob = new FsLayout(join(root.directory, 'store')).blob(digest)
    await until('the copy', async () => existsSync(blob) || undefined)
  })
})

test(
  'nix: a path keeps its content in a fail-over that loses the index',
  { skip: lacks('etcd') },
  async (t) => {
    await using mesh = await openMesh(t)
    const ann = openNix(t, join(mesh.directory, 'ann'))
    if (ann === undefined) return
    await using etcd = await startEtcd(mesh.directory, { count: 1 })
    const roots = new SeveralRoots(mesh)
    const args = ['--etcd', etcd.urls.join(), '--etcd-lease', '6s']
    const first = await roots.start('r1', ...args)
    await roots.add('r2', ...args)
    // Without a store node, only the leader has the index.
    await joinRoot(mesh, await roots.leader(), {
      name: 'w1',
      role: 'worker,client',
      flags: ['--supply'],
    })
    const desk = mesh.desk(await mesh.start({ name: 'w1', listen: 'none' }))
    await untilRoots(desk, 'r1:leader', 'r2:standby')
    const own = new Contents(ann, 'failover')
    const [, built] = await own.lines(desk, 'left')
    await joinRoot(mesh, await roots.leader(), { name: 'dev', role: 'client' })

    await roots.kill('r1')
    rmSync(first.directory, { recursive: true })
    await roots.leader()
    await desk.untilReady('w1')
    const other = new Contents(new Nix(join(mesh.directory, 'bob')), 'failover')
    await other.build('random')
    const fresh = mesh.desk(await mesh.start({ name: 'dev', listen: 'none' }))
    assert.deepEqual(distinct(await other.lines(fresh, 'both')), [built])
  },
)

test('nix: a drop holds for running requests, and after kill -9', async (t) => {
  await using mesh = await openMesh(t)
  const nix = openNix(t, mesh.directory)
  if (nix === undefined) return
  const options = { name: 'one', role: 'root,worker,store', isProcess: true }
  let node = await mesh.start(options)
  const desk = mesh.desk(node)
  const dropDuring = async (tag: string) => {
    const own = new Contents(nix, tag)
    const path = await own.path('random')
    await own.submit(desk, 'late', '--detach')
    const bad = await until('the first build', () => servedBy(node, path))
    await printed(desk, 'drop', path)
    return { own, path, bad }
  }
  const restarted = await dropDuring('restarted')
  await node.kill()
  node = await mesh.start(options)
  const running = await dropDuring('running')
  await mesh.start({ name: 'w2', role: 'worker', parents: [node], args: ['--feature', 'gate'] })
  for (const { own, path, bad } of [restarted, running]) {
    const late = await own.path('late')
    await until('the dependent', () => servedBy(node, late))
    assert.notEqual((await servedBy(node, path)) ?? bad, bad)
    assert.deepEqual(await own.lines(desk, 'late'), await own.lines(desk, 'random'))
  }
})
