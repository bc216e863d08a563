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
  'guix: the local outputs of a member who may not supply are private',
  { skip: lacks('a userland with Guix', '/bin/busybox') },
  async (t) => {
    await using mesh = await openMesh(t)
    const { laptop, operator } = await startFarm(mesh)
    await using guix = await setUp(mesh.directory, laptop.file.socket)
    const own = mesh.desk(laptop)
    const env = { ...(await instantiate(guix, mesh.directory)), MESH_WARM: '0' }
    const output = async (script: string): Promise<string> =>
      (await guix.output(script, env)).trim()

    await t.test('the hook builds from a local input', async () => {
      // With 77 cores, `varying` is empty.
      const varying = await output('guix build --no-offload --cores=77 $varying')
      const { code, stderr } = await guix.run('guix build --max-jobs=0 $copy', env)
      assert.equal(code, 0, stderr)
      assert.doesNotMatch(stderr, /building \S+-varying\.drv/)
      assert.equal(await output('cat $(guix build $copy)'), '')
      for (const path of [varying, await output('guix build $copy')]) {
        assert.equal(await whyOf(operator, path), undefined)
        assert.equal((await whyOf(own, path))?.isPrivate, true)
      }
    })

    await t.test('so it does from one that Guix always builds locally', async () => {
      await output('guix build $program; guix gc --verify=contents')
      assert.equal((await whyOf(own, await output('guix build $local')))?.isPrivate, true)
    })

    await t.test('mesh submit proves its derivations', async () => {
      await output(`guix build --no-offload $(guix gc --references $user | grep drv)`)
      await output(`GUIX_BUILD_OPTIONS=--no-substitutes ${MESH} submit $user -o /tmp/result`)
      assert.equal(JSON.parse((await operator.mesh('audit', 'paths', '--json')).stdout).count, 0)
    })

    await t.test('a hook with an older protocol declines, and says why', async () => {
      const hook = join(guix.root, 'etc/guix/extensions/offload.scm')
      writeFileSync(hook, readFileSync(hook, 'utf8').replace('#x206', '#x205'))
      const { code, stderr } = await guix.run('guix build $last', env)
      assert.equal(code, 0, stderr)
      assert.match(stderr, /not offloading: this hook is too old for mesh \d/)
    })
  },
)
