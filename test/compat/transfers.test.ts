/** Batches, whole blobs and chunks between a released version and this one. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { test } from 'node:test'
import { sha256 } from '../../src/wire/core/digest.ts'
import { openMesh } from '../e2e/meshes.ts'
import { releasedPrograms, SUPPORTED_RELEASES } from './released.ts'

for (const release of SUPPORTED_RELEASES)
  test(
    `compat: blobs of each size travel to and from a node of ${release}`,
    { timeout: 120_000 },
    async (t) => {
      await using mesh = await openMesh(t)
      const root = await mesh.start({ name: 'root', role: 'root' })
      const programs = await releasedPrograms(release)
      const old = await mesh.start({ name: 'old', role: 'client', parents: [root], programs })
      await mesh.desk(root).untilReady('old')
      for (const [name, from, to] of [
        ['down', mesh.desk(root), mesh.desk(old)],
        ['up', mesh.desk(old), mesh.desk(root)],
      ] as const) {
        const files = [100, 200, 1_000_000, 3_000_000].map((size) =>
          randomBytes(size).toString('hex'),
        )
        for (const [at, text] of files.entries()) from.write(`${name}/${at}`, text)
        const [cid = ''] = (await from.mesh('put', name)).stdout.split(/\s/)
        const got = await to.mesh('get', cid, '-o', `got-${name}`)
        assert.equal(got.code, 0, got.stderr)
        for (const [at, text] of files.entries())
          assert.equal(sha256(to.read(`got-${name}/${at}`)), sha256(text))
      }
    },
  )
