/** A mesh that cannot run compiles says how many fell back, and why. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { Status } from '../../src/wire/api/api.ts'
import { lacks } from '../support/needs.ts'
import { withWarmProcess } from '../support/warm-process.ts'
import { succeeds } from './compiles.ts'
import { openMesh, until } from './meshes.ts'

test(
  'fallbacks: the root counts them when workers are missing, full or offline',
  { skip: lacks('bash', 'gcc', 'make') },
  async (t) => {
    await using mesh = await openMesh(t)
    const root = await mesh.start({ name: 'root', role: 'root,store' })
    const desk = mesh.desk(root)
    using _ = withWarmProcess(desk)
    for (const name of 'abcdefg') desk.write(`${name}.c`, `int ${name};\n`)
    const untilStatus = (what: string, holds: (status: Status) => boolean) =>
      until(what, async () => {
        const status = await desk.ask(Status, '/api/status')
        return status && holds(status) ? status : undefined
      })

    await succeeds(desk, 'mesh make a.o && MESH_CC_LOCAL=1 mesh make b.o')

    const relay = await mesh.start({
      name: 'relay',
      role: 'relay',
      parents: [root],
      isProcess: true,
    })
    const args = ['--keep-free', '900TiB']
    await mesh.start({ name: 'w1', role: 'worker', parents: [relay], args })
    await untilStatus('the full worker', ({ problems }) =>
      problems.some((text) => text.startsWith('w1 is full: ')),
    )
    const { stderr } = await succeeds(desk, 'mesh make -j3 c.o d.o e.o')
    assert.match(
      stderr,
      /^3 compiles fell back to the client: no worker took jobs\. See mesh status/m,
    )
    assert.doesNotMatch(stderr, /Limited mostly by/)

    await relay.kill()
    await untilStatus('the loss of the relay', ({ cpus }) => cpus.total === 0)
    // Without `mesh make`, no verdict brings the counts to the root.
    await succeeds(desk, "make -j2 CC='mesh cc cc' f.o g.o")
    await untilStatus('all reports', ({ fallbacks }) => fallbacks?.unavailable === 5)

    const { stdout } = await succeeds(desk, 'mesh status; mesh requests')
    assert.match(
      stdout,
      /in the last hour, 6 compiles fell back to the client: no worker took jobs \(5\), no worker matched \(1\)/,
    )
    for (const count of [2, 3])
      assert(
        stdout.includes(`${count} compiles fell back to the client: no worker took jobs\n`),
        stdout,
      )
    const metrics = await (await fetch(`${root.file.http}/metrics`)).text()
    assert.match(metrics, /^mesh_compile_fallbacks_total\{reason="unavailable"\} 5$/m)
  },
)
