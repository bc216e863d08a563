/** Nix fills the binary cache of a node, and each node of the mesh then has the objects. */
import assert from 'node:assert/strict'
import { readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { bearerTokenPath } from '../../../src/node/api/web/web-authenticator.ts'
import { FsLayout } from '../../../src/store/fs/layout.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { order } from '../caches/cache-client.ts'
import { openMesh, until } from '../meshes.ts'
import { openNix } from './nix.ts'
import { hashPartOfPath } from '../../../src/nix/encoding/store-path.ts'

test('nix: users who may submit can upload objects over HTTP', async (t) => {
  await using mesh = await openMesh(t)
  const netrc = join(mesh.directory, 'netrc')
  const nix = openNix(t, mesh.directory, { 'require-sigs': 'false', 'netrc-file': netrc })
  if (nix === undefined) return
  const [secret = ''] = await nix.lines('nix', 'key', 'generate-secret', '--key-name', 'all-1')
  const key = join(mesh.directory, 'key')
  writeFileSync(key, secret, { mode: 0o600 })
  const root = await mesh.start({
    name: 'root',
    role: 'root,store',
    args: ['--nix-secret-key', key],
  })
  const node = await mesh.start({ name: 'dev', role: 'client', parents: [root] })
  const cache = `${node.file.http}/nix`
  const [path = ''] = await nix.lines(
    'nix-store',
    '-r',
    (await nix.instantiate('graph.nix')).get('top') ?? '',
  )

  const refused = await nix.run('nix', ['copy', '--to', cache, path])
  assert.match(refused.stderr, /MESH0603/)
  const password = readFileSync(bearerTokenPath(node.directory), 'latin1')
  writeFileSync(netrc, `machine 127.0.0.1 login any password ${password}`)
  // Nix remembers that the cache did not have them.
  const forget = { XDG_CACHE_HOME: join(mesh.directory, 'cache') }
  for (const [at, compression] of ['xz', 'none', 'zstd'].entries()) {
    const file = join(mesh.directory, `file-${at}`)
    writeFileSync(file, compression.repeat(10_000))
    const [added = ''] = await nix.lines('nix-store', '--add', file)
    const sent = await nix.run(
      'nix',
      ['copy', '--to', `${cache}?compression=${compression}`, added],
      forget,
    )
    assert.equal(sent.code, 0, sent.stderr)
    // Nix downloads it from the upload URL, which it has cached.
    await nix.lines('nix-store', '--delete', added)
    const back = await nix.run('nix', ['copy', '--from', cache, added], forget)
    assert.equal(back.code, 0, back.stderr)
  }
  const sent = await nix.run('nix', ['copy', '--to', cache, path], forget)
  assert.equal(sent.code, 0, sent.stderr)

  const publicKey = await (await fetch(`${root.file.http}/nix/public-key`)).text()
  assert.match(publicKey, /^all-1:/)
  const other = openNix(t, join(mesh.directory, 'other'), {
    'trusted-public-keys': publicKey.trim(),
  })
  const taken = await other?.run('nix', ['copy', '--from', `${root.file.http}/nix`, path])
  assert.equal(taken?.code, 0, taken?.stderr)
  assert.deepEqual(await other?.known(path), await nix.known(path))
})

test('nix: an upload that does not match its hash or narinfo is rejected', async (t) => {
  await using mesh = await openMesh(t)
  const node = await mesh.start({ name: 'root', role: 'root,store' })
  const password = readFileSync(bearerTokenPath(node.directory), 'latin1').trim()
  const put = async (name: string, body: string): Promise<string> => {
    const answer = await fetch(`${node.file.http}/nix/${name}`, {
      method: 'PUT',
      headers: { authorization: `Basic ${btoa(`any:${password}`)}` },
      body,
    })
    return `${answer.status} ${await answer.text()}`
  }
  const hash = '1b8m03r63zqhnjf7l5wnldhh7c134ap5vpj0850ymkq1iyzicy5s' // of "abc"
  assert.match(await put(`nar/${hash}.nar`, 'abd'), /^400 .*MESH0502/)
  assert.match(await put('log/x.drv', 'abc'), /^400 .*neither an archive nor a narinfo/)
  const object = 'r476ayyzjli06gmk1vawidl41vi86ikl'
  const info = (url: string): string =>
    `StorePath: /nix/store/${object}-b\nURL: ${url}\nCompression: none\nNarHash: sha256:${hash}\nNarSize: 3\nReferences: \n`
  assert.match(
    await put(`${object}.narinfo`, info(`nar/${hash}.nar`)),
    /MESH0501.*not uploaded before/,
  )
  assert.equal(await put(`nar/${hash}.nar`, 'abc'), '201 ')
  assert.match(await put(`${object}.narinfo`, info(`nar/${hash}.nar`)), /no archive of Nix/)
  assert.match(
    await put(`${'a'.repeat(32)}.narinfo`, info(`nar/${hash}.nar`)),
    /does not describe the object/,
  )
  assert.equal((await fetch(`${node.file.http}/nix/${object}.narinfo`)).status, 404)
})

test('nix: a path whose contents no node has is a miss, and is uploaded again', async (t) => {
  await using mesh = await openMesh(t)
  const netrc = join(mesh.directory, 'netrc')
  const nix = openNix(t, mesh.directory, { 'netrc-file': netrc })
  if (nix === undefined) return
  const root = await mesh.start({ name: 'root', role: 'root' })
  const [a, b] = await Promise.all([
    mesh.start({ name: 'a', role: 'client', parents: [root], isProcess: true }),
    mesh.start({ name: 'b', role: 'client', parents: [root] }),
  ])
  const [path = ''] = await nix.lines('nix-store', '--add', 'prelude.nix')
  const upload = async ({ directory, file }: typeof a): Promise<void> => {
    writeFileSync(
      netrc,
      `machine 127.0.0.1 login any password ${readFileSync(bearerTokenPath(directory), 'latin1')}`,
    )
    await nix.lines('nix', 'copy', '--to', `${file.http}/nix`, path)
  }
  const status = async (): Promise<number> =>
    (await fetch(`${b.file.http}/nix/${hashPartOfPath(path)}.narinfo`)).status
  await upload(a)
  // Until the root knows a holder, the other node would check by fetching the contents, and then have them.
  const bytes = readFileSync(join(import.meta.dirname, 'prelude.nix'))
  const digest = sha256(bytes)
  assert.deepEqual(await order(a, 'blobs/announce', [{ digest, size: bytes.length }]), [digest])
  await until('the path at the other node', async () => (await status()) === 200 || undefined)
  await a.kill()
  // The root has downloaded the file to hash it. A read makes it notice the loss.
  rmSync(new FsLayout(join(root.directory, 'store')).blob(digest))
  assert.equal((await fetch(`${root.file.http}/cas/${digest}`)).status, 404)
  assert.equal(await status(), 404)
  await upload(b)
  assert.equal(await status(), 200)
})
