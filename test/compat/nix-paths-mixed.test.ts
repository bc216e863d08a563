/** What 0.5 has built of Nix does not come back through a node that was upgraded before its root, or after it. */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { test } from 'node:test'
import { run } from '../../scripts/cluster.ts'
import { openMesh, submitted, type Daemon } from '../e2e/meshes.ts'
import { Contents, servedBy } from '../e2e/nix/contents.ts'
import { openNix } from '../e2e/nix/nix.ts'
import { RELEASE_0_5, releasedPrograms } from './released.ts'

test('compat: store paths of 0.5 during a rolling upgrade', { timeout: 300_000 }, async (t) => {
  await using mesh = await openMesh(t)
  const nix = openNix(t, join(mesh.directory, 'ann'))
  if (nix === undefined) return
  const programs = await releasedPrograms(RELEASE_0_5)
  const options = { name: 'one', role: 'root,worker,store', isProcess: true }
  const old = await mesh.start({ ...options, programs })
  const member = { role: 'store', parents: [old], isProcess: true }
  const early = await mesh.start({ ...member, name: 'early' })
  const late = await mesh.start({ ...member, name: 'late', programs })
  const [seenEarly, seenLate] = [new Contents(nix, 'early'), new Contents(nix, 'late')]
  const { directory, env } = mesh.desk(old)
  for (const [own, node] of [
    [seenEarly, early],
    [seenLate, late],
  ] as const) {
    const args = ['submit', nix.root + (await own.drv('merged')), '--json']
    const place = { cwd: directory, env: { ...env, MESH_SOCKET: old.file.socket } }
    submitted(await run(join(programs, 'mesh'), args, place))
    assert.notEqual(await servedBy(node, await own.path('merged')), undefined)
  }
  await old.stop()
  const root = await mesh.start(options)
  for (const node of [root, early, late]) await mesh.desk(node).untilReady('one')
  const buildsAsNix = async (own: Contents, node: Daemon): Promise<void> => {
    assert.equal((await own.submit(mesh.desk(node), 'merged')).code, 0)
    await nix.lines('nix-store', '-r', await own.drv('merged'))
    const path = await own.path('merged')
    assert.equal(await servedBy(root, path), (await nix.known(path)).hash)
  }

  await t.test('an upgraded node forgets what it has learnt from the old root', async () => {
    assert.equal(await servedBy(early, await seenEarly.path('merged')), undefined)
    await buildsAsNix(seenEarly, early)
  })

  await t.test('an upgraded client takes no output from a node of 0.5', () =>
    buildsAsNix(seenLate, late),
  )
})
