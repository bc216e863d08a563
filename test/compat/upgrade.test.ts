/** Rolling upgrade and rollback of a released mesh while it builds. */
import assert from 'node:assert/strict'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { openMesh, submitted, tcp, freePort, type Daemon } from '../e2e/meshes.ts'
import { PROGRAMS } from '../support/programs.ts'
import { releasedPrograms } from './released.ts'

/** Number of job chains. The last job of each waits until the upgrades are over. */
const ROWS = 4
const LENGTH = 10

function graph(title: string, over: string): string {
  const lines = ['mesh = 1']
  for (let row = 0; row < ROWS; row++)
    for (let at = 0; at < LENGTH; at++) {
      const before = at === 0 ? '' : `inputs.before = { output = "${title}-${row}-${at - 1}" }\n`
      const from = at === 0 ? '' : 'cat $before; '
      const wait = at === LENGTH - 1 ? `until [ -e '${over}' ]; do sleep 0.5; done` : 'sleep 0.8'
      lines.push(`[derivation.${title}-${row}-${at}]
builder = "/bin/sh"
args = ["-c", "${wait}; { ${from}echo ${title} ${at}; } > $out"]
${before}sealed = false`)
    }
  return `${lines.join('\n')}\n`
}

test('compat: builds continue during a rolling upgrade from the last release and a rollback', async (t) => {
  await using mesh = await openMesh(t)
  const released = await releasedPrograms()
  const port = await freePort()
  const start = (name: string, programs: string, root?: Daemon): Promise<Daemon> =>
    mesh.start({
      name,
      programs,
      isProcess: true,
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
    const over = join(desk.directory, `${title} is over`)
    desk.write('graph.mesh.toml', graph(title, over))
    const { ended } = desk.follow('submit', 'graph.mesh.toml', '--json')
    await desk.untilRequest(
      'begun',
      ({ counts }) => counts.total > 0 && counts.built > 0 && counts.built < counts.total,
    )
    await worker?.stop()
    worker = await start('w1', programs, root)
    await desk.untilReady('w1', 'w2')
    await root.stop()
    root = await start('root', programs)
    await desk.untilReady('w1', 'w2')
    assert.equal((await desk.request())?.state, 'running')
    writeFileSync(over, '')
    const { state, jobs } = submitted(await ended)
    assert.deepEqual([state, jobs.failed, jobs.built], ['done', 0, ROWS * LENGTH])
    const last = Array.from({ length: LENGTH }, (_, at) => `${title} ${at}\n`).join('')
    assert.equal(desk.read(`result/${title}-0-${LENGTH - 1}`), last)
  }
})
