/** Which events in the mesh make a compile run locally, and which fail it. */
import assert from 'node:assert/strict'
import { readFileSync, readlinkSync } from 'node:fs'
import { test } from 'node:test'
import { allPids, liveStatOf, readUnlessExited } from '../../src/proc/process-stat.ts'
import { Status } from '../../src/wire/api/api.ts'
import { lacks } from '../support/needs.ts'
import { withWarmProcess } from '../support/warm-process.ts'
import { lastBuild, outcomesOf, shell, succeeds } from './compiles.ts'
import { openMesh, startPair, until } from './meshes.ts'

test('cc: the fallback on a mesh', { skip: lacks('bash', 'gcc', 'make', 'curl') }, async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root' })
  const { desk } = await startPair(mesh, root, { cpus: 1, isSealed: true })
  using _ = withWarmProcess(desk)
  for (const name of 'bcdefg') desk.write(`${name}.c`, `int ${name};\n/* ${'a'.repeat(1024)} */\n`)

  for (const [outcome, variable] of [
    ['local', 'MESH_CC_LOCAL'],
    ['remote', 'MESH_CC_LOCAL_CPUS'],
  ] as const)
    await t.test(`a killed local compiler is followed by a ${outcome} one`, async () => {
      // The assembler loops for a second. A mesh that lacks the compiler leaves the first compile to a local CPU.
      desk.write(
        `${outcome}.c`,
        `asm(".rept 2000; .rept 1000; .set n, 1; .endr; .endr"); int ${outcome};\n`,
      )
      const building = succeeds(
        desk,
        `mesh make ${outcome}.o && nm ${outcome}.o | grep ${outcome}`,
        { [variable]: '1' },
      )
      const isAssembler = (pid: number) =>
        liveStatOf(pid)?.name === 'as' &&
        readUnlessExited(
          () =>
            readlinkSync(`/proc/${pid}/cwd`) === desk.directory &&
            readFileSync(`/proc/${pid}/cmdline`).includes(`${outcome}.o`),
        )
      process.kill(await until('the assembler', async () => allPids().find(isAssembler)), 'SIGKILL')
      await building
      assert.deepEqual(outcomesOf(await lastBuild(desk)), { [outcome]: 1 })
    })

  desk.start('run', '--', 'sleep', '600')
  await desk.untilRequest(
    'running',
    ({ isOpen, counts }) => isOpen === undefined && counts.running > 0,
  )
  /** Runs a command while a compile waits for the busy worker. */
  const during = async (object: string, command: string) => {
    const building = shell(desk, `make -s CC='mesh cc cc' ${object}`)
    const { id, request } = await until(object, async () =>
      (await desk.jobs()).find(({ name }) => name.startsWith(object)),
    )
    await succeeds(desk, command, { JOB: id, REQUEST: request })
    return building
  }

  await t.test("a person's cancel fails the build", async () => {
    for (const [object, target] of [
      ['b.o', '$REQUEST'],
      ['c.o', '$JOB'],
    ] as const) {
      const { code, stderr } = await during(object, `mesh cancel ${target}`)
      assert.equal(code, 2, stderr)
      assert.match(stderr, /MESH0304/)
    }
  })

  await t.test('a request that the root has closed does not', async () => {
    const { code, stderr } = await during(
      'd.o',
      `curl -fsS --unix-socket $MESH_SOCKET -H content-type:application/json -d '{"isLast":true}' http://localhost/api/requests/$REQUEST/report`,
    )
    assert.equal(code, 0, stderr)
    assert.match(stderr, /^mesh cc: compiled here: the mesh has dropped jobs of r-\w+\n$/)
  })

  await t.test('a laptop that has been offline for long compiles locally', async () => {
    await root.stop()
    await until(
      'the node to give its parent up',
      async () => (await desk.ask(Status, '/api/status'))?.root.name === 'dev' || undefined,
    )
    const { stderr } = await succeeds(desk, 'mesh make -sj3 e.o f.o g.o')
    assert.deepEqual(stderr.match(/^mesh(?: cc)?: .*/gm), [
      'mesh cc: compiled here: the root cannot be reached',
    ])
    assert.deepEqual(outcomesOf(await lastBuild(desk)), { local: 3 })
  })
})
