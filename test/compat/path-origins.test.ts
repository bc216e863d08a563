/** The store paths that 0.6 has accepted stay valid with an unknown origin, until an operator drops them. */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { test } from 'node:test'
import { joinRoot } from '../e2e/join-root.ts'
import { freePort, openMesh, tcp } from '../e2e/meshes.ts'
import { Contents, servedBy } from '../e2e/nix/contents.ts'
import { Nix, openNix } from '../e2e/nix/nix.ts'
import { logIn, poison, whyOf } from '../e2e/nix/supply.ts'
import { RELEASE_0_6, releasedPrograms } from './released.ts'

test('compat: the store paths of a mesh of 0.6', { timeout: 300_000 }, async (t) => {
  await using mesh = await openMesh(t)
  const netrc = join(mesh.directory, 'netrc')
  const ann = openNix(t, join(mesh.directory, 'ann'), { 'netrc-file': netrc })
  if (ann === undefined) return
  const bob = new Nix(join(mesh.directory, 'bob'))
  const programs = await releasedPrograms(RELEASE_0_6)
  const ofRoot = {
    name: 'root',
    role: 'root,store',
    listen: tcp(await freePort()),
    isProcess: true,
  }
  const old = await mesh.start({ ...ofRoot, programs })
  await joinRoot(mesh, old, { name: 'w1', role: 'worker,client' })
  const worker = await mesh.start({ name: 'w1', listen: 'none', isProcess: true, programs })
  const [operator, viaOld] = [mesh.desk(old), mesh.desk(worker)]
  const built = new Contents(ann, 'built')
  const [, text] = await built.lines(viaOld, 'left')
  const uploaded = await poison(new Contents(ann, 'uploaded'))
  logIn(netrc, old)
  await ann.lines('nix', 'copy', '--to', `${old.file.http}/nix`, uploaded)
  const paths = [await built.path('random'), await built.path('left'), uploaded]
  const served = await Promise.all(paths.map((path) => servedBy(old, path)))
  await old.stop()

  const root = await mesh.start(ofRoot)
  await joinRoot(mesh, root, { name: 'laptop', role: 'client', flags: ['--no-supply'] })
  const laptop = mesh.desk(await mesh.start({ name: 'laptop', listen: 'none', isProcess: true }))
  await operator.untilReady('w1', 'laptop')
  assert.deepEqual(await Promise.all(paths.map((path) => servedBy(root, path))), served)
  assert.equal((await whyOf(operator, uploaded))?.origin, null)
  // The worker is still of 0.6.
  const fresh = new Contents(bob, 'built')
  assert.equal((await fresh.lines(laptop, 'right'))[1], text)
  assert.deepEqual(await new Contents(bob, 'via').lines(viaOld, 'product'), ['via tool'])

  const listed = async (): Promise<string[]> =>
    (await operator.mesh('audit', 'paths', '--unknown')).stdout.trim().split('\n').toSorted()
  assert.deepEqual(await listed(), paths.toSorted())
  const { dropped, dependents } = JSON.parse(
    (await operator.mesh('drop', '--unknown', '--json')).stdout,
  )
  assert.deepEqual(
    [dropped.toSorted(), dependents],
    [paths.toSorted(), [await fresh.path('right')]],
  )
  for (const node of [root, worker]) assert.equal(await servedBy(node, uploaded), undefined)
  assert.deepEqual(await listed(), ['each store path has a known origin'])
  assert.notEqual((await fresh.lines(laptop, 'left'))[1], text)
})
