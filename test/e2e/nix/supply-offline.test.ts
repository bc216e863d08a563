/** The right to supply store paths while the root is away. */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { test } from 'node:test'
import { joinRoot } from '../join-root.ts'
import { freePort, openMesh, tcp, until } from '../meshes.ts'
import { Contents, servedBy } from './contents.ts'
import { openNix } from './nix.ts'
import { fileObject, Liar, startFarm } from './supply.ts'

test('nix: a site that is cut off from the root knows who may supply', async (t) => {
  await using mesh = await openMesh(t)
  const nix = openNix(t, join(mesh.directory, 'own'))
  if (nix === undefined) return
  const args = ['--no-supply', 'old-*']
  const { root, ofRoot, laptop } = await startFarm(mesh, args)
  await joinRoot(mesh, root, { name: 'site', role: 'relay,client,store' })
  const site = await mesh.start({ name: 'site', listen: tcp(await freePort()) })
  await mesh.desk(site).untilReady('root')
  const below = async (name: string) => {
    await joinRoot(mesh, root, { name, role: 'client', flags: ['--supply'] })
    const node = await mesh.start({ name, listen: 'none', parents: [site] })
    await mesh.desk(node).untilReady('root')
    return new Liar(node)
  }
  const [restricted, supplier] = [await below('old-1'), await below('bob')]
  const object = await fileObject(await new Contents(nix, 'cut').path('random'), 'poison\n')
  const derivation = nix.root + (await new Contents(nix, 'queued').drv('tool'))
  await root.stop()
  const queued = mesh.desk(laptop).follow('submit', derivation, '--json')

  const answer = await until('the site answers for the root', () =>
    restricted.upload(object).catch(() => undefined),
  )
  assert.equal(answer, 'MESH0603')
  assert.equal(await servedBy(site, object.path), undefined)
  assert.equal(await supplier.upload(object), 'taken')

  await until('the warning', async () => queued.output.stderr.includes('waiting for the root'))
  const operator = mesh.desk(await mesh.start({ ...ofRoot, args }))
  const { code, stdout, stderr } = await queued.ended
  assert.equal(code, 0, stdout + stderr)
  assert.match(stderr, /waiting for the root, which must check the derivations/)

  await mesh.desk(site).untilReady('root')
  assert.equal(await servedBy(site, object.path), object.nar.sha256)
  assert.equal((await operator.mesh('nodes', 'revoke', 'bob', '--since', 'ever')).code, 0)
  await until("the site has dropped bob's path", async () => !(await servedBy(site, object.path)))
})
