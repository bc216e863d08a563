/** The log of a build has the lines of stdout and stderr in the order in which they were written. */
import assert from 'node:assert/strict'
import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import {
  OutputInterleaver,
  type OutputStream,
} from '../../../src/worker/running/output-interleaver.ts'
import { LogDecoder } from '../../../src/wire/logs/log-record.ts'
import { Builds, until } from '../builds.ts'

let builds: Builds
before(async () => {
  builds = await Builds.open()
})
after(async () => {
  await builds[Symbol.asyncDispose]()
})

/** Reports writes such as `oe`, to stdout and stderr, whose bytes are `texts`. */
function pushAll(
  interleaver: OutputInterleaver,
  writes: string,
  texts: { readonly o?: string; readonly e?: string },
): void {
  for (const [letter, text] of Object.entries(texts))
    interleaver.push(streamOf(letter), Buffer.from(text))
  for (const letter of writes) interleaver.wrote(streamOf(letter))
}

const streamOf = (letter: string): OutputStream => (letter === 'o' ? 'stdout' : 'stderr')

const taken = (interleaver: OutputInterleaver, nowMs: number, isLast = false): string[] =>
  interleaver
    .take(nowMs, { isLast })
    .map(({ stream, bytes }) => `${stream === 'stdout' ? 'o' : 'e'} ${String(bytes)}`)

for (const [what, writes, texts, expected] of [
  ['a line each time', 'oeoe', { o: '1\n3\n', e: '2\n4\n' }, ['o 1\n', 'e 2\n', 'o 3\n', 'e 4\n']],
  [
    'two lines each time',
    'eoe',
    { o: '3\n', e: '1\n2\n4\n5\n' },
    ['e 1\n2\n', 'o 3\n', 'e 4\n5\n'],
  ],
  ['half a line each time', 'oeoeoe', { o: 'a\n', e: 'b\nc\n' }, ['e b\n', 'o a\n', 'e c\n']],
  ['reported late', 'o', { o: '1\n', e: '2\n' }, ['o 1\n', 'e 2\n']],
  ['reported for lines before', 'ooe', { o: '2\n', e: '3\n' }, ['o 2\n', 'e 3\n']],
  ['never reported', '', { o: '1\n2\n', e: '3\n' }, ['o 1\n2\n', 'e 3\n']],
] as const)
  test(`output-interleaver: the log keeps the order of stdout and stderr lines: ${what}`, () => {
    const interleaver = new OutputInterleaver()
    pushAll(interleaver, writes, texts)
    assert.deepEqual(taken(interleaver, 0), expected)
  })

test('output-interleaver: a partial line is buffered briefly so that the other stream does not split it', () => {
  const interleaver = new OutputInterleaver()
  pushAll(interleaver, 'oe', { o: 'name: ', e: 'warning\n' })
  assert.deepEqual(taken(interleaver, 1_000), ['e warning\n'])
  assert.equal(interleaver.nextDeadlineMs, 1_200)
  pushAll(interleaver, 'oe', { o: 'x', e: 'again\n' })
  assert.deepEqual(taken(interleaver, 1_199), ['e again\n'])
  assert.deepEqual(taken(interleaver, 1_200), ['o name: x'])
  assert.equal(interleaver.nextDeadlineMs, undefined)
  pushAll(interleaver, 'o', { o: 'y' })
  assert.deepEqual(taken(interleaver, 1_300), [])
  assert.deepEqual(taken(interleaver, 1_301, true), ['o y'])
})

test('output-interleaver: partial writes keep their lines in order', () => {
  const interleaver = new OutputInterleaver()
  pushAll(interleaver, 'oe', { o: 'out ', e: 'err ' })
  assert.deepEqual(taken(interleaver, 0), [])
  pushAll(interleaver, 'oeoeoe', { o: '1\nout 2\n', e: '1\nerr 2\n' })
  assert.deepEqual(taken(interleaver, 1), ['o out 1\n', 'e err 1\n', 'o out 2\n', 'e err 2\n'])
})

test('output-interleaver: 500 lines alternating between stdout and stderr are logged in order', async () => {
  const ran = await builds.run(
    'i=0; while [ $i -lt 500 ]; do echo $i; i=$((i+1)); echo $i >&2; i=$((i+1)); done',
  )
  const lines = ran.records.map(({ stream, bytes }) => `${stream} ${String(Buffer.from(bytes))}`)
  const expected = Array.from({ length: 500 }, (_, i) => `${i % 2 ? 'stderr' : 'stdout'} ${i}\n`)
  assert.deepEqual(lines, expected)
})

test('output-interleaver: lines written in two parts are not interleaved', async () => {
  const ran = await builds.run(
    'for i in 1 2 3; do printf "out "; printf "err " >&2; echo $i; echo $i >&2; done',
  )
  assert.deepEqual(
    ran.records.map(({ bytes }) => String(Buffer.from(bytes))),
    ['out 1\n', 'err 1\n', 'out 2\n', 'err 2\n', 'out 3\n', 'err 3\n'],
  )
})

test('output-interleaver: a prompt is in the log while the build waits', async () => {
  const { build, directory } = await builds.start('printf "name: "; exec sleep 1000')
  await until('the prompt is logged', async () => {
    const log = await readFile(join(directory, 'log')).catch(() => Buffer.alloc(0))
    const records = new LogDecoder().push(log)
    return records.some(({ bytes }) => String(Buffer.from(bytes)) === 'name: ')
  })
  build.cancel()
  assert.deepEqual((await build.outcome).end, { kind: 'cancelled' })
})
