/** The log of a build has the lines of stdout and stderr in the order in which they were written. */
import assert from 'node:assert/strict'
import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import { until } from '../../../scripts/cluster.ts'
import { LogDecoder } from '../../../src/wire/logs/log-record.ts'
import { Builds } from '../builds.ts'

let builds: Builds
before(async () => {
  builds = await Builds.open()
})
after(async () => {
  await builds[Symbol.asyncDispose]()
})

test('log order: 500 lines alternating between stdout and stderr are logged in order', async () => {
  const ran = await builds.run(
    'i=0; while [ $i -lt 500 ]; do echo $i; i=$((i+1)); echo $i >&2; i=$((i+1)); done',
  )
  const lines = ran.records.map(({ stream, bytes }) => `${stream} ${String(Buffer.from(bytes))}`)
  const expected = Array.from({ length: 500 }, (_, i) => `${i % 2 ? 'stderr' : 'stdout'} ${i}\n`)
  assert.deepEqual(lines, expected)
})

test('log order: lines written in two parts are not interleaved', async () => {
  const ran = await builds.run(
    'for i in 1 2 3; do printf "out "; printf "err " >&2; echo $i; echo $i >&2; done',
  )
  assert.deepEqual(
    ran.records.map(({ bytes }) => String(Buffer.from(bytes))),
    ['out 1\n', 'err 1\n', 'out 2\n', 'err 2\n', 'out 3\n', 'err 3\n'],
  )
})

test('log order: a prompt is in the log while the build waits', async () => {
  const { build, directory } = await builds.start('printf "name: "; exec sleep 1000')
  await until('the prompt is logged', async () => {
    const log = await readFile(join(directory, 'log')).catch(() => Buffer.alloc(0))
    const records = new LogDecoder().push(log)
    return records.some(({ bytes }) => String(Buffer.from(bytes)) === 'name: ')
  })
  build.cancel()
  assert.deepEqual((await build.outcome).end, { kind: 'cancelled' })
})
