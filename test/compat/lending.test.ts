/** Lending in a mesh with workers, a relay and a client of the last release, which know nothing of it. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { succeeds } from '../e2e/compiles.ts'
import { openMesh, submitted, type Daemon } from '../e2e/meshes.ts'
import { lacksSandbox } from '../support/namespaces.ts'
import { lacks } from '../support/needs.ts'
import { source } from '../worker/lending/two-workers.ts'
import { releasedPrograms } from './released.ts'

const NAMES = Array.from({ length: 24 }, (_, at) => `s${at}`)
const SCRIPT = `${NAMES.map((name) => source(name)).join('\n')}
make -s -j3 CXXFLAGS=-g ${NAMES.map((name) => `${name}.o`).join(' ')}; cksum *.o > $out`
const GRAPH = JSON.stringify({
  mesh: 1,
  derivation: {
    lib: { builder: '/bin/bash', args: ['-ec', SCRIPT], needs: { cpus: { max: 64, jobs: 'max' } } },
  },
})

test(
  'compat: only workers and relays of this version lend, and the last release uses the result',
  { skip: lacks('g++', 'make') || lacksSandbox() },
  async (t) => {
    await using mesh = await openMesh(t)
    const old = { programs: await releasedPrograms(), isProcess: true }
    const root = await mesh.start({ name: 'root', role: 'root,store' })
    const start = (name: string, parent: Daemon, more: object = {}): Promise<Daemon> =>
      mesh.start({ name, role: 'worker', parents: [parent], cpus: 1, ...more })
    const [relay, oldRelay] = [
      await start('relay', root, { role: 'relay' }),
      await start('old-relay', root, { role: 'relay', ...old }),
    ]
    await start('home', root)
    await start('lender', relay)
    await start('behind-old', oldRelay)
    await start('old', root, old)
    const desk = mesh.desk(root)
    await desk.untilReady('home', 'lender', 'behind-old', 'old')
    const others = ['lender', 'behind-old', 'old']
    for (const name of others) await succeeds(desk, `mesh drain ${name}`)

    const building = desk.mesh('submit', desk.write('g.json', GRAPH), '--json')
    await desk.untilJob('lib', 'building')
    for (const name of others) await succeeds(desk, `mesh undrain ${name}`)
    const { lending } = submitted(await building)
    assert.deepEqual(
      lending?.lenders.map(({ name, movedCount }) => [name, movedCount > 0]),
      [['lender', true]],
    )
    assert.equal((await desk.job('lib')).attempts.length, 1)

    const oldDesk = mesh.desk(oldRelay)
    oldDesk.write('g.json', GRAPH)
    await succeeds(oldDesk, `${old.programs}/mesh submit g.json && ${old.programs}/mesh jobs`)
    assert.equal(oldDesk.read('result/lib'), desk.read('result/lib'))
    assert.deepEqual(
      new Set((await desk.jobs()).map(({ cached }) => cached)),
      new Set([false, true]),
    )
  },
)
