/** `mesh cc` of this version with a worker of 0.2, which has no tracer of its own. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { RELEASE_0_2, releasedPrograms } from '../compat/released.ts'
import { lacks } from '../support/needs.ts'
import { withWarmProcess } from '../support/warm-process.ts'
import { lastBuild, outcomesOf, succeeds } from './compiles.ts'
import { openMesh } from './meshes.ts'

test(
  "cc: a worker of 0.2 compiles with the client's tracer, and earlier results are no hits",
  { skip: lacks('bash', 'gcc'), timeout: 180_000 },
  async (t) => {
    await using mesh = await openMesh(t)
    const programs = await releasedPrograms(RELEASE_0_2)
    const desk = mesh.desk(await mesh.start({ name: 'old', role: 'root,store,worker', programs }))
    await desk.untilReady('old')
    desk.write('a.c', 'int a;\n')
    await succeeds(desk, `${programs}/mesh with -- gcc -c a.c`)
    using _ = withWarmProcess(desk)
    for (const outcome of ['remote', 'remoteHit']) {
      const { stderr } = await succeeds(desk, 'mesh with -- gcc -c a.c; mesh cc --clear')
      assert.deepEqual(outcomesOf(await lastBuild(desk)), { [outcome]: 1 }, stderr)
    }
  },
)
