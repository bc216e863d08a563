/** The pins of 0.6 open whole, its store nodes keep pinned closures, and so does its root after a rollback. */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { test } from 'node:test'
import { freePort, openMesh, problem, tcp, until } from '../e2e/meshes.ts'
import { Contents } from '../e2e/nix/contents.ts'
import { Nix, openNix } from '../e2e/nix/nix.ts'
import {
  copied,
  fill,
  outputCid,
  pin,
  pinOnNode,
  QUOTA,
  untilKept,
  untilStores,
} from '../e2e/nix/pins.ts'
import { printed } from '../e2e/roots/several-roots.ts'
import { RELEASE_0_6, releasedPrograms } from './released.ts'

test('compat: pins in a mesh with nodes of 0.6', { timeout: 300_000 }, async (t) => {
  await using mesh = await openMesh(t)
  const nix = openNix(t, join(mesh.directory, 'ann'))
  if (nix === undefined) return
  const programs = await releasedPrograms(RELEASE_0_6)
  const listen = tcp(await freePort())
  const ofRoot = { name: 'root', role: 'root,worker,store', listen, args: QUOTA, isProcess: true }
  const old = await mesh.start({ ...ofRoot, programs })
  const store = await mesh.start({
    name: 's1',
    role: 'store',
    parents: [old],
    args: QUOTA,
    isProcess: true,
    programs,
  })
  const desk = mesh.desk(old)
  const own = new Contents(nix, 'old')
  const [, built] = await own.lines(desk, 'release1')
  const release = await own.path('release1')
  const cid = await outputCid(own, desk, 'left')
  assert.match((await desk.mesh('pin', cid, '--label', 'old')).stderr, /the root is too old/)
  assert.equal(problem(await desk.mesh('pin', '--json', release)).code, 'MESH0604')
  const before = await printed(desk, 'pin', '--json')
  await old.stop()

  const root = await mesh.start(ofRoot)
  await untilStores(desk, 's1')
  assert.equal(await printed(desk, 'pin', '--json'), before)
  await pin(desk, release, '--label', 'prod')
  await untilKept(desk, 'root', 's1')
  for (const node of [root, store]) await fill(mesh.desk(node))
  await printed(desk, 'get', cid, '-o', 'left')
  assert.deepEqual(await copied(store, join(mesh.directory, 'upgraded'), release), [built, built])
  await root.stop()

  const again = await mesh.start({ ...ofRoot, programs })
  await until(
    'the closure as an image',
    async () => /mesh\.pin\.prod\..*s1/.exec(await printed(desk, 'image', 'ls'))?.[0],
  )
  for (const node of [again, store]) await fill(mesh.desk(node))
  assert.deepEqual(await copied(again, join(mesh.directory, 'back'), release), [built, built])
})

test(
  'compat: a node of 0.6 builds a path again, and gets the content whose files the root has',
  { timeout: 300_000 },
  async (t) => {
    await using mesh = await openMesh(t)
    const nix = openNix(t, join(mesh.directory, 'ann'))
    if (nix === undefined) return
    const programs = await releasedPrograms(RELEASE_0_6)
    const root = await mesh.start({ name: 'root', role: 'root,worker,store', args: QUOTA })
    const desk = mesh.desk(root)
    const own = new Contents(nix, 'files')
    const [, built] = await own.lines(desk, 'release1')
    await pinOnNode(root, await outputCid(own, desk, 'release1'))
    await fill(desk)
    // Its lookups do not ask the root to search for the files, so the root first hears of the loss from a result.
    const old = await mesh.start({
      name: 'dev',
      role: 'client',
      parents: [root],
      isProcess: true,
      programs,
    })
    const other = new Contents(new Nix(join(mesh.directory, 'bob')), 'files')
    assert.equal((await other.lines(mesh.desk(old), 'release2'))[1], built)
  },
)
