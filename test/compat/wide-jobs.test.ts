/** A derivation of Nix with more than 64 outputs is built in a mesh of two versions. */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { test } from 'node:test'
import { run } from '../../scripts/cluster.ts'
import { openMesh, submitted } from '../e2e/meshes.ts'
import { openNix } from '../e2e/nix/nix.ts'
import { PROGRAMS } from '../support/programs.ts'
import { releasedPrograms } from './released.ts'

/** Each output refers to the one before. */
const WIDE = `with import ./prelude.nix; mk "wide" { outputs = builtins.genList (n: "o\${toString n}") 100; }
  ''last=; for name in $outputs; do eval path=\\$$name; echo $last > $path; last=$path; done''`

for (const old of ['client', 'root', 'worker'])
  test(`compat: a job with 100 outputs passes a relay, with a ${old} of the last release`, async (t) => {
    await using mesh = await openMesh(t)
    const nix = openNix(t, mesh.directory)
    if (nix === undefined) return
    const released = await releasedPrograms()
    const programsOf = (part: string): string => (part === old ? released : PROGRAMS)
    const root = await mesh.start({
      name: 'root',
      role: 'root,store',
      programs: programsOf('root'),
    })
    const relay = await mesh.start({ name: 'relay', role: 'relay', parents: [root] })
    const programs = programsOf('worker')
    const worker = await mesh.start({ name: 'w1', role: 'worker', parents: [relay], programs })
    const desk = mesh.desk(worker)
    await desk.untilReady('relay', 'w1')
    const [drv = ''] = await nix.lines('nix-instantiate', '-E', WIDE)
    const { outputs } = submitted(
      await run(join(programsOf('client'), 'mesh'), ['submit', '--json', nix.root + drv], {
        cwd: desk.directory,
        env: desk.env,
      }),
    )
    assert.equal(Object.keys(outputs['wide'] ?? {}).length, 100)
  })
