/** A member who may not supply builds a graph through the remote builder, with steps of its own at every depth. */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { test } from 'node:test'
import { PRIVATE_NOTICE_MS } from '../../../src/gateway/nix/session-rights.ts'
import { lacks } from '../../support/needs.ts'
import { PROGRAMS } from '../../support/programs.ts'
import { openMesh } from '../meshes.ts'
import { buildLayers, LAYERS_SETTINGS } from './layers.ts'
import { Nix, openNix } from './nix.ts'
import { startFarm } from './supply.ts'

const SHAPE = { count: 10, width: 2 }
/** Eight steps of the layers, `generated`, `fixed`, `unpacked` and `top`. */
const REMOTE_COUNT = 12

for (const scheme of ['ssh-ng', 'ssh'])
  test(
    `nix: local steps, a profile and an import from a derivation are built once over ${scheme}://`,
    { skip: lacks('a newer Nix') },
    async (t) => {
      await using mesh = await openMesh(t)
      const own = openNix(t, join(mesh.directory, 'own'), LAYERS_SETTINGS)
      if (own === undefined) return
      const { laptop, operator } = await startFarm(mesh)
      const startMs = performance.now()
      const built = await buildLayers(own, SHAPE, { scheme, node: laptop, programs: PROGRAMS })
      const noticesMax = 1 + (performance.now() - startMs) / PRIVATE_NOTICE_MS
      const plain = await buildLayers(
        new Nix(join(mesh.directory, 'plain'), LAYERS_SETTINGS),
        SHAPE,
      )
      assert.equal(built.hash, plain.hash)
      assert.equal(built.remote.length, REMOTE_COUNT)
      const jobs = await operator.jobs()
      assert.deepEqual(jobs.map(({ name }) => name).toSorted(), built.remote.toSorted())
      for (const { name, attempts } of jobs) assert.equal(attempts.length, 1, name)
      assert(built.notices.length <= noticesMax, built.notices.join('\n'))
    },
  )
