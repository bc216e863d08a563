/** The root judges the right to supply store paths for a member of the last release. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { joinRoot } from '../e2e/join-root.ts'
import { openMesh } from '../e2e/meshes.ts'
import { fileObject, Liar } from '../e2e/nix/supply.ts'
import { releasedPrograms } from './released.ts'

test('compat: a member of the last release needs a grant to supply', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  await joinRoot(mesh, root, { name: 'old', role: 'client' })
  const programs = await releasedPrograms()
  const old = await mesh.start({ name: 'old', listen: 'none', programs, isProcess: true })
  await mesh.desk(old).untilReady('root')
  const object = await fileObject(`/nix/store/${'1'.repeat(32)}-a`, 'a')
  assert.equal(await new Liar(old).upload(object), 'MESH0603')
  assert.equal((await mesh.desk(root).mesh('nodes', 'allow-supply', 'old')).code, 0)
  assert.equal(await new Liar(old).upload(object), 'taken')
})
