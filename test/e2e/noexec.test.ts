/** Tests that a machine on which no build could run accepts no jobs and reports why. */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { mountTmpfs, openMesh } from './meshes.ts'

test('noexec: a worker with a noexec data directory runs no builds and reports why', async (t) => {
  await using mesh = await openMesh(t)
  const directory = join(mesh.directory, 'only')
  using mounted = mountTmpfs(directory, 'noexec')
  if (mounted === undefined) return t.skip('no file system can be mounted here')
  const desk = mesh.desk(await mesh.start({ name: 'only', role: 'root,worker' }))
  const reason = `no builds are run here: programs do not run in ${directory}: Permission denied`
  const status = await desk.mesh('status')
  assert(status.stdout.includes(`! ${reason}`), status.stdout)
  const nodes = await desk.mesh('nodes')
  assert(nodes.stdout.includes(reason), nodes.stdout)
  assert(readFileSync(`${directory}.log`, 'utf8').includes(reason))
})
