/** One case for each kind of option that involves further files. test/clients/compilers.ts has all, with four compilers. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { lacks } from '../support/needs.ts'
import { withWarmProcess } from '../support/warm-process.ts'
import { lastBuild, outcomesOf, succeeds } from './compiles.ts'
import { openMesh } from './meshes.ts'
import { checkCase, COMPILERS, OPTION_CASES } from './option-cases.ts'

test(
  'cc: specs, plug-ins, profiles and precompiled headers are distributed and cached',
  { skip: lacks('bash', 'gcc', 'g++', 'clang', 'ccache', 'newer compilers') },
  async (t) => {
    await using mesh = await openMesh(t)
    const desk = mesh.desk(await mesh.start({ name: 'one', role: 'root,worker,store' }))
    await desk.untilReady('one')
    using _ = withWarmProcess(desk)
    await t.test("cc: ccache's link in PATH is skipped", async () => {
      await succeeds(
        desk,
        `mkdir ccache; ln -s $(command -v ccache) ccache/gcc; echo 'int a;' > a.c; PATH=$PWD/ccache:$PATH mesh cc gcc -c a.c`,
      )
      assert.deepEqual(outcomesOf(await lastBuild(desk)), { remote: 1 })
    })
    await t.test('cc: compiles of one process group share no request across caches', async () => {
      const env = { MESH_CC_CACHE: `${desk.directory}/other` }
      await succeeds(desk, 'mesh cc gcc -DN=1 -c a.c')
      await succeeds(desk, 'mesh cc gcc -DN=2 -c a.c', env)
      const [first, other] = [await lastBuild(desk), await lastBuild(desk, env)]
      assert.deepEqual(
        other.requests.map((id) => first.requests.includes(id)),
        [false],
      )
    })
    for (const one of OPTION_CASES) {
      const { quick, name } = one
      if (quick !== undefined)
        await t.test(`cc: ${quick}: ${name}`, () => checkCase(desk, one, COMPILERS[quick]))
    }
  },
)
