/** `mesh get` of a large file that its node has to fetch. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { readFileSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { sha256, VERIFIED_FILE_HEADER } from '../../src/wire/core/digest.ts'
import { Workplace } from '../cli/mesh-process.ts'
import { send } from './caches/cache-client.ts'
import { openMesh } from './meshes.ts'

test('get: a large file is copied if it was just verified, and streamed to other users', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  const shared = join(mesh.directory, 'shared.sock')
  const dev = await mesh.start({
    name: 'dev',
    role: 'client',
    parents: [root],
    args: ['--shared-socket', shared],
  })
  await mesh.desk(dev).untilReady('dev')
  const [source, copy] = [join(mesh.directory, 'source'), join(mesh.directory, 'copy')]
  const put = async (at = root): Promise<string> => {
    writeFileSync(source, randomBytes(5_000_000))
    assert.equal((await mesh.desk(at).mesh('put', source)).code, 0)
    return sha256(readFileSync(source))
  }
  const get = (digest: string) => mesh.desk(dev).mesh('get', digest, '-o', copy)

  const first = await put()
  assert.equal((await get(first)).code, 0)
  assert.match((await get(await put())).stderr, /exists already/)
  assert.deepEqual(
    [sha256(readFileSync(copy)), statSync(copy).mode],
    [first, statSync(source).mode],
  )

  const url = `http://mesh/cas/${await put()}?fetch=1&early=1`
  for (const isFetched of [true, false])
    assert.equal(
      VERIFIED_FILE_HEADER in (await send(url, { socketPath: dev.file.socket })).headers,
      isFetched,
    )

  const digest = await put()
  const { headers, body } = await send(`http://mesh/cas/${digest}?fetch=1&early=1`, {
    socketPath: shared,
  })
  assert.deepEqual(
    [sha256(body), headers['cache-control'], headers[VERIFIED_FILE_HEADER]],
    [digest, 'no-store', undefined],
  )

  // Over TCP, the root streams what it fetches: to a login, and to the bearer of a token.
  using person = new Workplace()
  const token = await mesh.desk(root).mesh('token', 'create', '--quiet', '--role', 'client')
  assert.equal((await person.mesh('login', token.stdout.trim())).code, 0)
  const [remote, path] = [await put(dev), join(mesh.directory, 'remote')]
  const got = await person.mesh('get', remote, '-o', path)
  assert.equal(got.code, 0, got.stderr)
  assert.equal(sha256(readFileSync(path)), remote)

  const pass = (await person.mesh('token', 'pass')).stdout.trim()
  const last = await put(dev)
  const streamed = await send(`${root.file.http}/cas/${last}?fetch=1&early=1`, {
    headers: { authorization: `Bearer ${pass}` },
  })
  assert.deepEqual([sha256(streamed.body), streamed.headers['cache-control']], [last, 'no-store'])
})
