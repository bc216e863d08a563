/** What 0.5 has built of Nix may be wrong, and is gone after the upgrade. What users have uploaded stays. */
import assert from 'node:assert/strict'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { run } from '../../scripts/cluster.ts'
import { bearerTokenPath } from '../../src/node/api/web/web-authenticator.ts'
import { openMesh, submitted } from '../e2e/meshes.ts'
import { Contents, servedBy } from '../e2e/nix/contents.ts'
import { Nix, openNix } from '../e2e/nix/nix.ts'
import { RELEASE_0_5, releasedPrograms } from './released.ts'

test('compat: the store paths of a mesh of 0.5', { timeout: 300_000 }, async (t) => {
  await using mesh = await openMesh(t)
  const netrc = join(mesh.directory, 'netrc')
  const nix = openNix(t, join(mesh.directory, 'ann'), { 'netrc-file': netrc })
  if (nix === undefined) return
  const programs = await releasedPrograms(RELEASE_0_5)
  const options = { name: 'one', role: 'root,worker,store', isProcess: true }
  const old = await mesh.start({ ...options, programs })
  const desk = mesh.desk(old)
  const submitWithOldClient = async (from: Contents, name: string, ...args: string[]) =>
    run(
      join(programs, 'mesh'),
      ['submit', from.nix.root + (await from.drv(name)), '--json', '-o', name, ...args],
      { cwd: desk.directory, env: { ...desk.env, MESH_SOCKET: old.file.socket } },
    )
  const own = new Contents(nix, 'old')
  submitted(await submitWithOldClient(own, 'merged'))
  assert.equal(desk.read('merged/old-merged/b'), 'same\nonly a\n', 'the wrong result of 0.5')
  const merged = await own.path('merged')
  assert.notEqual(await servedBy(old, merged), undefined)

  const uploader = new Contents(nix, 'uploaded')
  const text = (await uploader.build('random')).trimEnd()
  const uploaded = await uploader.path('random')
  const password = readFileSync(bearerTokenPath(old.directory), 'latin1')
  writeFileSync(netrc, `machine 127.0.0.1 login any password ${password}`)
  await nix.lines('nix', 'copy', '--to', `${old.file.http}/nix`, uploaded)

  // `left` refers to the mesh's build of `random`, and `right` to a local one.
  const bob = new Nix(join(mesh.directory, 'bob'))
  const [first, second] = [new Contents(nix, 'race'), new Contents(bob, 'race')]
  const waiting = submitWithOldClient(first, 'left')
  await desk.untilRequest('the first', ({ name }) => name === 'race-left')
  await second.build('random')
  submitted(await submitWithOldClient(second, 'right'))
  const gate = { name: 'w2', role: 'worker', args: ['--feature', 'gate'], isProcess: true }
  const oldWorker = await mesh.start({ ...gate, programs, parents: [old] })
  submitted(await waiting)
  assert.match((await submitWithOldClient(first, 'both')).stdout, /different objects/)

  await Promise.all([oldWorker.stop(), old.stop()])
  const node = await mesh.start(options)
  await mesh.start({ ...gate, parents: [node] })

  await t.test('a result is no longer served, and is built again', async () => {
    assert.equal(await servedBy(node, merged), undefined)
    submitted(await own.submit(desk, 'merged'))
    assert.equal(desk.read('old-merged/old-merged/b'), 'same\n')
    await nix.lines('nix-store', '-r', await own.drv('merged'))
    assert.equal(await servedBy(node, merged), (await nix.known(merged)).hash)
  })

  await t.test('an upload is served, and builds get it', async () => {
    assert.equal(await servedBy(node, uploaded), (await nix.known(uploaded)).hash)
    assert.equal((await new Contents(bob, 'uploaded').lines(desk, 'left'))[1], text)
  })

  await t.test('the outputs that had two contents of a path can be combined', async () => {
    assert.equal(new Set(await first.lines(desk, 'both')).size, 1)
  })

  await t.test(
    'a client of 0.5 still builds, but its results are neither hits nor served',
    async () => {
      const late = new Contents(nix, 'late')
      for (const round of [1, 2]) {
        const ended = await submitWithOldClient(late, 'tool')
        assert.equal(submitted(ended).jobs.built, 1, `round ${round}`)
      }
      assert.match((await desk.request())?.notices.join() ?? '', /upgrade the client/)
      assert.equal(await servedBy(node, await late.path('tool')), undefined)
    },
  )
})
