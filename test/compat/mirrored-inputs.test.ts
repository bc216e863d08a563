/** A file that a graph names by its CID reaches the build, whichever of the nodes is of 0.6. */
import { randomBytes } from 'node:crypto'
import { test } from 'node:test'
import { openMesh } from '../e2e/meshes.ts'
import { buildsSum, cidInput, startMirror, writeSumGraph } from '../e2e/mirrored-inputs.ts'
import { RELEASE_0_6, releasedPrograms } from './released.ts'

const FILE = randomBytes(9_000_000)

for (const old of ['root', 'laptop', 'w1'])
  test(`mirrored-inputs: builds with ${old} of 0.6`, { timeout: 300_000 }, async (t) => {
    const programs = await releasedPrograms(RELEASE_0_6)
    await using mesh = await openMesh(t)
    const { args } = await startMirror(t, FILE)
    const named = (name: string): { name: string; programs?: string } =>
      name === old ? { name, programs } : { name }
    const root = await mesh.start({ ...named('root'), role: 'root,store' })
    const parents = [root]
    const [laptop] = await Promise.all([
      mesh.start({ ...named('laptop'), role: 'client', parents, args }),
      mesh.start({ ...named('w1'), role: 'worker', parents }),
      mesh.start({ name: 'w2', role: 'worker', parents, args }),
    ])
    const desk = mesh.desk(laptop)
    await desk.untilReady('w1', 'w2')
    await mesh.desk(root).mesh('drain', 'w2')
    writeSumGraph(desk, cidInput(FILE))
    await buildsSum(desk, FILE)
  })
