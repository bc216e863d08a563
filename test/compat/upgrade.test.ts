/** Rolling upgrade and rollback of a released mesh while it builds. */
import assert from 'node:assert/strict'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { openMesh, submitted, tcp, freePort, type Daemon, type Desk } from '../e2e/meshes.ts'
import { PROGRAMS } from '../support/programs.ts'
import { releasedPrograms } from './released.ts'

/** The steps that each get a job in the chain. A job waits for the file of its step. */
const STEPS = ['begun', 'worker', 'root'] as const

const gateOf = (desk: Desk, title: string, step: string): string =>
  join(desk.directory, `${title}-${step}`)

function graph(desk: Desk, title: string): string {
  const jobs = STEPS.map((step, at) => {
    const before = at === 0 ? '' : `inputs.before = { output = "${title}-${STEPS[at - 1]}" }`
    const wait = `until [ -e '${gateOf(desk, title, step)}' ]; do sleep 0.2; done`
    return `[derivation.${title}-${step}]
builder = "/bin/sh"
args = ["-c", "${wait}; { cat \${before:-/dev/null}; echo ${title} ${step}; } > $out"]
sealed = false
${before}
`
  })
  return `mesh = 1\n${jobs.join('')}`
}

test('compat: builds continue during a rolling upgrade from the last release and a rollback', async (t) => {
  await using mesh = await openMesh(t)
  const released = await releasedPrograms()
  const port = await freePort()
  const start = (name: string, programs: string, root?: Daemon): Promise<Daemon> =>
    mesh.start({
      name,
      programs,
      ...(root === undefined
        ? { role: 'root', listen: tcp(port) }
        : {
            role: 'worker,store',
            listen: 'none',
            cpus: 2,
            parents: [root],
            args: ['--isolation', 'host'],
          }),
    })
  let root = await start('root', released)
  // w2 is never upgraded: it builds while the others restart, and shares blobs with both versions.
  let [worker] = await Promise.all(['w1', 'w2'].map((name) => start(name, released, root)))
  const desk = mesh.desk(root)
  await desk.untilReady('w1', 'w2')
  for (const [title, programs] of [
    ['up', PROGRAMS],
    ['back', released],
  ] as const) {
    const release = (step: (typeof STEPS)[number]): void =>
      writeFileSync(gateOf(desk, title, step), '')
    desk.write('graph.mesh.toml', graph(desk, title))
    const { ended } = desk.follow('submit', 'graph.mesh.toml', '--json')
    release('begun')
    await desk.untilJob(`${title}-worker`, 'building')
    // A worker that stops lets its job finish.
    const stopping = worker?.stop()
    release('worker')
    await stopping
    worker = await start('w1', programs, root)
    await desk.untilReady('w1', 'w2')
    await desk.untilJob(`${title}-root`, 'building')
    await root.stop()
    root = await start('root', programs)
    await desk.untilReady('w1', 'w2')
    assert.equal((await desk.request())?.state, 'running')
    release('root')
    const { state, jobs } = submitted(await ended)
    assert.deepEqual([state, jobs.failed, jobs.built], ['done', 0, STEPS.length])
    assert.equal(
      desk.read(`result/${title}-root`),
      STEPS.map((step) => `${title} ${step}\n`).join(''),
    )
  }
})
