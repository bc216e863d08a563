/** An operator gives and takes the right to supply store paths. */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { test } from 'node:test'
import { send } from '../caches/cache-client.ts'
import { openMesh, until } from '../meshes.ts'
import { Contents } from './contents.ts'
import { openNix } from './nix.ts'
import { fileObject, Liar, logIn, startFarm } from './supply.ts'

test('nix: only operators and members with a grant supply', async (t) => {
  await using mesh = await openMesh(t)
  const { root, ofRoot, ci, laptop, operator } = await startFarm(mesh, ['--no-supply', 'root'])
  let count = 0
  const upload = async (node: typeof ci) =>
    new Liar(node).upload(await fileObject(`/nix/store/${`${(count += 1)}`.repeat(32)}-a`, 'a'))
  assert.deepEqual([await upload(ci), await upload(laptop)], ['taken', 'MESH0603'])
  assert.match((await mesh.desk(laptop).mesh('whoami')).stdout, /mesh nodes allow-supply laptop\)/)
  const audited = await operator.mesh('audit', '--json')
  assert.match(audited.stdout, /grants that right with: mesh nodes allow-supply laptop/)

  assert.equal((await mesh.desk(laptop).mesh('nodes', 'allow-supply', 'laptop')).code, 77)
  assert.match((await operator.mesh('nodes', 'allow-supply', 'root')).stderr, /trust\.no-supply/)
  assert.equal((await operator.mesh('nodes', 'allow-supply', 'laptop')).code, 0)
  assert.equal((await operator.mesh('nodes', 'deny-supply', 'ci')).code, 0)
  assert.deepEqual([await upload(ci), await upload(laptop)], ['MESH0603', 'taken'])

  await root.stop()
  const again = await mesh.start(ofRoot)
  for (const node of [ci, laptop]) await mesh.desk(node).untilReady('root')
  assert.deepEqual(
    [await upload(ci), await upload(laptop), await upload(again)],
    ['MESH0603', 'taken', 'taken'],
  )
})

test("nix: a member's signatures displace nobody's", async (t) => {
  await using mesh = await openMesh(t)
  const netrc = join(mesh.directory, 'netrc')
  const nix = openNix(t, join(mesh.directory, 'own'), { 'netrc-file': netrc })
  if (nix === undefined) return
  const { ci, laptop } = await startFarm(mesh)
  const object = await fileObject(`/nix/store/${'1'.repeat(32)}-release`, 'release')
  assert.equal(await new Liar(ci).upload(object), 'taken')
  const sign = async (node: typeof ci, name: string) => {
    const key = join(mesh.directory, name)
    await nix.lines('nix-store', '--generate-binary-cache-key', name, key, `${key}.pub`)
    logIn(netrc, node)
    const store = ['--store', `${node.file.http}/nix`, '--refresh']
    return nix.run('nix', ['store', 'sign', ...store, '--key-file', key, object.path])
  }
  const signed = []
  do signed.push(await sign(laptop, `laptop-${signed.length}`))
  while (signed.at(-1)?.code === 0 && signed.length < 16)
  assert.match(signed.at(-1)?.stderr ?? '', /9 signatures, and the limit for laptop\/local is 8/)

  assert.equal((await sign(ci, 'release')).code, 0)
  await until('both signatures are served', async () => {
    const { body } = await send(`${ci.file.http}/nix/${'1'.repeat(32)}.narinfo`, {})
    return ['release', 'laptop-0'].every((name) => String(body).includes(`Sig: ${name}:`))
  })
})

test('nix: a refusal names the command that grants the right', async (t) => {
  await using mesh = await openMesh(t)
  const netrc = join(mesh.directory, 'netrc')
  const nix = openNix(t, join(mesh.directory, 'own'), { 'netrc-file': netrc })
  if (nix === undefined) return
  const { laptop, operator } = await startFarm(mesh)
  const [own, desk] = [new Contents(nix, 'grant'), mesh.desk(laptop)]
  await own.build('random')
  logIn(netrc, laptop)
  const copy = ['copy', '--to', `${laptop.file.http}/nix`, await own.path('random')]
  const refused = await nix.run('nix', copy)
  assert.notEqual(refused.code, 0)
  assert.match(refused.stderr, /mesh nodes allow-supply laptop/)

  // No worker has the feature of this job.
  desk.start('submit', nix.root + (await own.drv('gate')))
  const { id } = await until('the job', async () =>
    (await desk.jobs()).find(({ name }) => name === 'grant-gate'),
  )
  assert.match((await desk.mesh('slots', id, '1')).stderr, /mesh nodes allow-supply laptop/)
  assert.equal((await operator.mesh('slots', id, '1')).code, 0)

  assert.equal((await operator.mesh('nodes', 'allow-supply', 'laptop')).code, 0)
  await nix.lines('nix', ...copy)
})
