/**
 * Has a release write the data that `frozen.test.ts` opens: shared and private store paths of Nix, and a build of Bazel.
 * Run `node --test test/compat/freeze.ts` after `scripts/released.ts`, on a machine with Nix.
 */
import { randomUUID } from 'node:crypto'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { lastJson, run, type Finished } from '../../scripts/cluster.ts'
import { packFixture } from '../../scripts/released-fixtures.ts'
import { bearerTokenPath } from '../../src/node/api/web/web-authenticator.ts'
import { openMesh, submitted, type Desk } from '../e2e/meshes.ts'
import { Contents, servedBy } from '../e2e/nix/contents.ts'
import { openNix } from '../e2e/nix/nix.ts'
import { poison } from '../e2e/nix/supply.ts'
import { finished, printed, publish, started, streamOf } from '../gateway/bes/events.ts'
import { RemoteClient } from '../gateway/reapi/remote-client.ts'
import { LAST_RELEASE, releasedPrograms } from './released.ts'

test(`the data of ${LAST_RELEASE} is frozen`, async (t) => {
  await using mesh = await openMesh(t)
  const netrc = join(mesh.directory, 'netrc')
  const nix = openNix(t, join(mesh.directory, 'ann'), { 'netrc-file': netrc })
  if (nix === undefined) return
  const programs = await releasedPrograms()
  const args = ['--certificate-life', '3650d']
  const node = await mesh.start({ name: 'one', role: 'root,worker,store', programs, args })
  const desk = mesh.desk(node)
  await desk.untilReady('one')
  const oldAt = ({ directory, env }: Desk, ...words: string[]): Promise<Finished> =>
    run(join(programs, 'mesh'), words, { cwd: directory, env })
  const old = (...words: string[]): Promise<Finished> => oldAt(desk, ...words, '--json')

  const own = new Contents(nix, 'built')
  submitted(await old('submit', nix.root + (await own.drv('random'))))
  const uploader = new Contents(nix, 'uploaded')
  await uploader.build('random')
  const [built, uploaded] = [await own.path('random'), await uploader.path('random')]
  const password = readFileSync(bearerTokenPath(node.directory), 'latin1')
  writeFileSync(netrc, `machine 127.0.0.1 login any password ${password}`)
  await nix.lines('nix', 'copy', '--to', `${node.file.http}/nix`, uploaded)

  // A member who may not supply builds on a local output, so both paths are private.
  const token = (await oldAt(desk, 'token', 'create', '--quiet', '--role', 'client')).stdout.trim()
  const joining = ['join', '--data', join(mesh.directory, 'laptop'), '--name', 'laptop', token]
  await run(join(programs, 'mesh-node'), joining)
  const laptop = await mesh.start({ name: 'laptop', listen: 'none', programs })
  const laptopDesk = mesh.desk(laptop)
  await laptopDesk.untilReady('one')
  const mine = new Contents(nix, 'private')
  const privatePaths = [await poison(mine), await mine.path('left')]
  submitted(await oldAt(laptopDesk, 'submit', nix.root + (await mine.drv('left')), '--json'))
  const privately = await Array.fromAsync(privatePaths, async (path) =>
    lastJson(await oldAt(laptopDesk, 'why', path, '--json')),
  )
  await laptop.stop()

  const invocation = randomUUID()
  {
    await using client = new RemoteClient(node.file.http)
    await publish(client.grpc, streamOf(invocation, [started(1), printed('of Bazel'), finished(3)]))
  }
  await desk.untilRequest('failed', ({ state }) => state === 'failed')
  const told = {
    built: { path: built, hash: await servedBy(node, built) },
    uploaded: { path: uploaded, hash: await servedBy(node, uploaded) },
    privately,
    invocation,
    requests: lastJson(await old('requests')),
  }
  await node.stop()
  writeFileSync(join(mesh.directory, 'told.json'), `${JSON.stringify(told, undefined, 2)}\n`)
  packFixture(
    mesh.directory,
    `builds-${LAST_RELEASE}`,
    ['told.json', 'one', 'laptop'],
    ['trees', 'build'],
  )
})
