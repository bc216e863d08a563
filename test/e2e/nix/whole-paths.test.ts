/** A narinfo is a promise: a node gives none for a path that is partly evicted, or that it has no room for. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { hashPartOfPath } from '../../../src/nix/encoding/store-path.ts'
import { FsLayout } from '../../../src/store/fs/layout.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { freePort, openMesh, problem, tcp, type Daemon } from '../meshes.ts'
import { printed } from '../roots/several-roots.ts'
import { make, upload, type Made } from './archives.ts'
import { untilStores } from './pins.ts'

async function statusOf({ file }: Daemon, { info }: Made): Promise<number> {
  const response = await fetch(`${file.http}/nix/${hashPartOfPath(info.path)}.narinfo`)
  await response.text()
  return response.status
}

for (const http of ['127.0.0.1:0', 'none'])
  test(`nix: no narinfo for a path that cannot be sent, with --http ${http} at its holder`, async (t) => {
    await using mesh = await openMesh(t)
    const ofRoot = { name: 'root', role: 'root,store', listen: tcp(await freePort()) }
    const first = await mesh.start(ofRoot)
    const [whole, partial, large] = [
      await make('none', 1_000),
      await make('none', 1_000),
      await make('none', 2_000_000),
    ]
    for (const one of [whole, partial, large]) assert.equal(await upload(first, one), 201)
    await first.stop()
    const layout = new FsLayout(join(first.directory, 'store'))
    rmSync(layout.blob(sha256(partial.files[1] ?? '')))
    rmSync(join(first.directory, 'archives'), { recursive: true, force: true })
    const root = await mesh.start({ ...ofRoot, args: ['--http', http] })
    const args = ['--quota', '2MiB']
    const laptop = await mesh.start({ name: 'dev', role: 'client', parents: [root], args })
    await untilStores(mesh.desk(root), 'dev')
    const statuses = [
      await statusOf(laptop, whole),
      await statusOf(laptop, partial),
      await statusOf(laptop, large),
    ]
    assert.deepEqual(statuses, [200, 404, 404])
  })

test('put: a directory that cannot fit evicts nothing', async (t) => {
  await using mesh = await openMesh(t)
  const desk = mesh.desk(
    await mesh.start({ name: 'one', role: 'root,store', args: ['--quota', '8MiB'] }),
  )
  writeFileSync(join(desk.directory, 'cached'), randomBytes(1024 ** 2))
  const cid = (await printed(desk, 'put', 'cached')).trim()
  mkdirSync(join(desk.directory, 'large'))
  for (let at = 0; at < 10; at++)
    writeFileSync(join(desk.directory, `large/${at}`), randomBytes(1024 ** 2))
  assert.equal(problem(await desk.mesh('put', 'large', '--json')).code, 'MESH0503')
  await printed(desk, 'pin', cid, '--label', 'kept')
  assert.match(await printed(desk, 'unpin', '--label', 'kept'), new RegExp(`^unpinned ${cid}`))
})
