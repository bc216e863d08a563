/** Guix's hook, for a member who may build but not supply store paths. */
import assert from 'node:assert/strict'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { lacks } from '../../support/needs.ts'
import { MESH } from '../../support/programs.ts'
import { openMesh } from '../meshes.ts'
import { startFarm, whyOf } from '../nix/supply.ts'
import { instantiate, setUp } from './hook.ts'

test(
  'guix: the mesh builds the inputs of a member who may not supply them',
  { skip: lacks('a userland with Guix', '/bin/busybox'), timeout: 300_000 },
  async (t) => {
    await using mesh = await openMesh(t)
    const { laptop, operator } = await startFarm(mesh)
    await using guix = await setUp(mesh.directory, laptop.file.socket)
    const env = { ...(await instantiate(guix, mesh.directory)), MESH_WARM: '0' }
    const output = async (script: string): Promise<string> =>
      (await guix.output(script, env)).trim()

    await t.test('the hook sends derivations, and the local input is not used', async () => {
      // With 77 cores, `varying` is empty.
      const varying = await output('guix build --no-offload --cores=77 $varying')
      const { code, stderr } = await guix.run('guix build --max-jobs=0 $copy', env)
      assert.equal(code, 0, stderr)
      assert.match(stderr, /mesh: building \S+-varying\.drv on root/)
      assert.equal(await output('cat $(guix build $copy)'), await output('guix build $extra'))
      assert.equal((await whyOf(operator, varying))?.origin?.kind, 'built')
    })

    await t.test('so is an input that Guix always builds locally', async () => {
      await output('guix build $program; guix gc --verify=contents')
      assert.equal(
        (await whyOf(operator, await output('guix build $local')))?.origin?.kind,
        'built',
      )
    })

    await t.test('mesh submit proves its derivations', async () => {
      await output(`guix build --no-offload $(guix gc --references $user | grep drv)`)
      await output(`GUIX_BUILD_OPTIONS=--no-substitutes ${MESH} submit $user -o /tmp/result`)
      assert.equal(JSON.parse((await operator.mesh('audit', 'paths', '--json')).stdout).count, 0)
    })

    await t.test('the hook of 0.6 declines, and says why', async () => {
      const hook = join(guix.root, 'etc/guix/extensions/offload.scm')
      writeFileSync(hook, readFileSync(hook, 'utf8').replace('#x206', '#x205'))
      const { code, stderr } = await guix.run('guix build $last', env)
      assert.equal(code, 0, stderr)
      assert.match(
        stderr,
        /not offloading: this hook is of mesh 0\.6 or earlier, and its node has \d/,
      )
    })
  },
)
