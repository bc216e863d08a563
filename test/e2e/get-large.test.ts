/** `mesh get` of a large file that its node has to fetch. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { readFileSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { sha256, VERIFIED_FILE_HEADER } from '../../src/wire/core/digest.ts'
import { send } from './caches/cache-client.ts'
import { openMesh } from './meshes.ts'

test(
  'get: a large file is copied if it was just verified, and streamed to other users',
  { timeout: 120_000 },
  async (t) => {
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
    const put = async (): Promise<string> => {
      writeFileSync(source, randomBytes(5_000_000))
      assert.equal((await mesh.desk(root).mesh('put', source)).code, 0)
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
  },
)
