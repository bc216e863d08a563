/** A deposed leader can sign a catalog that it never stored, with a higher version than that of the next leader. */
import assert from 'node:assert/strict'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { systemRandom } from '../../../src/base/random.ts'
import { openIdentity } from '../../../src/node/process/identity.ts'
import { SIGNED_CATALOG_FORMAT } from '../../../src/wire/caches/cache-catalog.ts'
import { signObject, verifySignedObject } from '../../../src/wire/core/signed-object.ts'
import { joinRoot } from '../join-root.ts'
import { freePort, openMesh, tcp, until } from '../meshes.ts'
import { CacheClient, makeToken, order, untilReplicas } from './cache-client.ts'

for (const holder of ['root', 'a'])
  test(`catalog: the root supersedes a newer one that ${holder} has`, async (t) => {
    await using mesh = await openMesh(t)
    const ofRoot = {
      name: 'root',
      role: 'root,store',
      listen: tcp(await freePort()),
      isProcess: true,
    }
    const ofEndpoint = { name: 'a', args: ['--endpoint'] }
    const root = await mesh.start(ofRoot)
    await joinRoot(mesh, root, { name: 'a', role: 'store' })
    const a = await mesh.start(ofEndpoint)
    await order(root, 'caches/main', {})
    await untilReplicas(root, 'a', 'root')
    const token = await makeToken(root, { name: 'ci', mayWrite: true })
    const stale = verifySignedObject(
      SIGNED_CATALOG_FORMAT,
      readFileSync(join(a.directory, 'caches/catalog')),
    )
    assert.equal(stale.tokens.length, 1)
    await order(root, `cache-tokens/${token.id}/revoke`, {})
    await a.stop()
    await root.stop()

    const { signer } = await openIdentity({ random: systemRandom() }, { directory: root.directory })
    writeFileSync(
      join(mesh.directory, holder, 'caches/catalog'),
      signObject(SIGNED_CATALOG_FORMAT, { ...stale, version: stale.version + 3600_000 }, signer),
    )
    const restarted = await mesh.start(ofRoot)
    const { file } = await mesh.start(ofEndpoint)
    const statusWith = (text: string) => new CacheClient(file.http, { token: text }).get('key')
    const fresh = await makeToken(restarted, { name: 'new', mayWrite: true })
    await until('the new token', async () => (await statusWith(fresh.text)) === 404 || undefined)
    assert.equal(await statusWith(token.text), 401)
  })
