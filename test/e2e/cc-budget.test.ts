/** What the resident process does for a hit and for a miss: processes, files created, bytes hashed and round trips. */
import assert from 'node:assert/strict'
import { readFileSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { until } from '../../scripts/cluster.ts'
import { lacks } from '../support/needs.ts'
import { withWarmProcess } from '../support/warm-process.ts'
import { lastBuild, outcomesOf, projectDirectory, succeeds } from './compiles.ts'
import { openMesh, startPair } from './meshes.ts'

const COUNT = 20
/** All sources include this much text, so hashing it twice breaks any budget. */
const HEADER_BYTES = 1_000_000
/** A build repeats and stores the check of its compiler if the lookup of that takes long, as on a busy machine. */
const MISS_FILES = 3 * COUNT + 1

test(
  'cc: hits and misses keep to their budgets',
  { skip: lacks('bash', 'gcc', 'make') },
  async (t) => {
    await using mesh = await openMesh(t)
    const { desk } = await startPair(mesh, await mesh.start({ name: 'root', role: 'root' }), {
      isSealed: true,
    })
    using warm = withWarmProcess(desk)
    using project = projectDirectory()
    const [work, log] = [join(desk.directory, 'work'), join(desk.directory, 'log')]
    // The resident process gets no variable that Node itself does not read.
    const counter = join(import.meta.dirname, '../support/count-work.cts')
    const preload = `process.env.COUNTED_WORK = ${JSON.stringify(work)}; require(${JSON.stringify(counter)})`
    const NODE_OPTIONS = `--require ${desk.write('preload.cjs', preload)}`
    const env = { ...desk.env, NODE_OPTIONS, MESH_CC_LOG: log }
    const place = { directory: project.path, env }
    writeFileSync(join(project.path, 'large.h'), `/* ${'a'.repeat(HEADER_BYTES)} */\n`)
    await succeeds(
      place,
      `for at in $(seq ${COUNT}); do printf '#include <stdio.h>\\n#include "large.h"\\nint a%s = N;\\n' $at >s$at.c; echo "all: s$at.o"; done >Makefile
    mesh make -s CFLAGS=-DN=0 s1.o`,
    )
    const settledMs = Date.now() + 3_100
    await until(
      'the files to be old enough to be remembered',
      async () => Date.now() > settledMs || undefined,
    )

    const build = async (value: number, more = {}) => {
      const [workBytes, logBytes] = [statSync(work).size, statSync(log).size]
      // With --json, the build ends only after its page.
      const command = `mesh with --json -j8 -- make -sB CFLAGS=-DN=${value}`
      await succeeds(place, command, more)
      const lines = readFileSync(work, 'latin1').slice(workBytes).split('\n')
      const all = (kind: string) =>
        lines.flatMap((line) => (line.startsWith(kind) ? line.slice(kind.length + 1) : []))
      return {
        outcomes: outcomesOf(await lastBuild(place, more)),
        compilers: all('process').filter((program) => !/^(?:git|\/bin\/sh)$/.test(program)),
        files: all('file').filter((path) => !/\.(?:facts|stamp|time)$/.test(path)),
        hashedBytes: all('hashed').reduce((sum, bytes) => sum + Number(bytes), 0),
        calls: all('call'),
        decisions: readFileSync(log, 'latin1').slice(logBytes),
      }
    }
    const assertWithin = (
      cost: Awaited<ReturnType<typeof build>>,
      budget: { files: number; hashedBytes: number; calls: number },
    ) => {
      const { compilers, files, hashedBytes, calls } = cost
      t.diagnostic(
        JSON.stringify({ ...cost, decisions: undefined, files: files.length, calls: calls.length }),
      )
      assert.deepEqual(compilers, [])
      assert(files.length <= budget.files, files.join('\n'))
      assert(hashedBytes <= budget.hashedBytes, `${hashedBytes} bytes were hashed`)
      assert(calls.length <= budget.calls, calls.join('\n'))
    }
    await build(1)

    await t.test('a miss creates its object, its result and its record', async () => {
      const miss = await build(2)
      assert.deepEqual(miss.outcomes, { remote: COUNT })
      assertWithin(miss, { files: MISS_FILES, hashedBytes: 40_000 * COUNT, calls: 2 * COUNT + 10 })
      assert.match(
        miss.decisions,
        /^\S+Z r-\w+ s1\.c \+[\d.]+ ms: missed: options changed: -DN=2 added/m,
      )
      assert.match(miss.decisions, / s1\.c .* sending: [^]* s1\.c .* remote: w1$/m)
    })

    for (const isNew of [false, true])
      await t.test(
        `a local hit in ${isNew ? 'a new' : 'the same'} process creates only its object, and plans nothing`,
        async () => {
          if (isNew) {
            process.kill(warm.pid() ?? assert.fail(), 'SIGKILL')
            await until('the process to end', async () => warm.pid() === undefined || undefined)
          }
          const hit = await build(1)
          assert.deepEqual(hit.outcomes, { localHit: COUNT })
          assertWithin(hit, { files: COUNT, hashedBytes: 5_000 * COUNT, calls: 8 })
          assert.doesNotMatch(hit.decisions, /planned/)
        },
      )

    await t.test('a miss in that new process hashes a header only to send it', async () => {
      assertWithin(await build(3), {
        files: MISS_FILES,
        hashedBytes: 40_000 * COUNT + HEADER_BYTES,
        calls: 2 * COUNT + 10,
      })
    })

    await t.test("a colleague's hit submits no job", async () => {
      const jobCount = (await desk.jobs()).length
      const hit = await build(2, { MESH_CC_CACHE: join(desk.directory, 'colleague') })
      assert.deepEqual([hit.outcomes, (await desk.jobs()).length], [{ remoteHit: COUNT }, jobCount])
    })
  },
)
