/** A build has one Node process, the resident one, and does not depend on it. */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { lastBuild, outcomesOf, shell, succeeds } from '../e2e/compiles.ts'
import { lacks, NEWER_RUST } from '../support/needs.ts'
import { withWarmProcess } from '../support/warm-process.ts'
import { Workplace } from '../cli/mesh-process.ts'

const options = { skip: lacks('bash', 'gcc', 'make') }
const LOCAL = { MESH_CC_LOCAL: '1' }
const PROBES = [
  'gcc --version',
  'gcc -print-file-name=include',
  'gcc -Werror -Wall -c -x c /dev/null -o probe.o',
  'gcc -E -P a.c',
  'gcc -MM a.c',
  'gcc -S -x c - -o - <a.c',
]

/** Returns a function that counts the starts of Node since its last call. */
function countStarts(place: Workplace): () => number {
  const log = join(place.directory, 'starts')
  place.write('starts', '')
  place.write('count.cjs', `require('fs').appendFileSync(${JSON.stringify(log)}, '.')`)
  place.write('a.c', 'int main(void) { return 0; }\n')
  place.env['NODE_OPTIONS'] = `--require ${place.directory}/count.cjs`
  return () => {
    const { length } = readFileSync(log)
    place.write('starts', '')
    return length
  }
}

test('cc: a probe needs no Node at all', options, async () => {
  using place = new Workplace(LOCAL)
  const starts = countStarts(place)
  for (const probe of [...PROBES, 'gcc -Wno-such -fno-such -c -x c /dev/null'])
    assert.deepEqual(await shell(place, `mesh cc ${probe}`), await shell(place, probe))
  assert.equal(starts(), 0)
})

test(
  'with: no build and no call of a compiler starts Node beside the resident process @tools',
  { ...options, skip: lacks('bash', 'gcc', 'make', 'cmake', 'a newer Rust') },
  async () => {
    using place = new Workplace(LOCAL)
    using _ = withWarmProcess(place)
    const starts = countStarts(place)
    const commands = [
      ...PROBES,
      'gcc -c -xc - -o stdin.o <a.c && nm stdin.o | grep main',
      'gcc -c -xc /dev/fd/7 -o fd.o 7<a.c && nm fd.o | grep main',
      'gcc -c a.c -include /dev/null -DLOG=/dev/stderr -fdebug-prefix-map=/proc/self/cwd=.',
      'gcc a.o -o a.js',
      `$(RUSTC_WRAPPER) ${NEWER_RUST}/bin/rustc -vV`,
      `$(RUSTC_WRAPPER) ${NEWER_RUST}/bin/rustc - --crate-name ___ --print=file-names </dev/null`,
      'cmake -B build',
    ]
    place.write('Makefile', `all:\n\t${commands.join('\n\t')}\n`)
    place.write('CMakeLists.txt', 'cmake_minimum_required(VERSION 3.21)\nproject(p C)\n')
    await succeeds(place, 'make CC="mesh cc gcc" a.o')
    assert.equal(starts(), 1)
    await succeeds(place, 'mesh make')
    assert.equal(starts(), 0)
    assert.deepEqual(outcomesOf(await lastBuild(place)), { local: 2 })
  },
)

test(
  'with: a build keeps its status and summary without its resident process',
  options,
  async () => {
    using place = new Workplace(LOCAL)
    using warm = withWarmProcess(place)
    place.write('a.c', 'int a;\n')
    await succeeds(place, 'mesh make a.o')
    const script = `echo once; gcc -O1 -c a.c; kill -KILL ${warm.pid()}; exit 7`
    const { code, stdout, stderr } = await shell(place, `mesh with sh -c '${script}'`)
    assert.deepEqual([code, stdout], [7, 'once\n'])
    assert.match(stderr, /: sh: 1 compile\b/)
  },
)

test('with: a build starts although the resident process is frozen', options, async () => {
  using place = new Workplace(LOCAL)
  using warm = withWarmProcess(place)
  place.write('a.c', 'int a;\n')
  await succeeds(place, 'mesh make a.o')
  const script = `kill -STOP ${warm.pid()}; mesh with -- echo once; kill -CONT ${warm.pid()}`
  assert.deepEqual(await shell(place, script), { code: 0, stdout: 'once\n', stderr: '' })
})

test(
  "with: a resident process leaves a build its caller's state and signals",
  options,
  async () => {
    using place = new Workplace({ ...LOCAL, 'a-b': '1' })
    using _ = withWarmProcess(place)
    for (const [command, code, stdout] of [
      ['printenv a-b', 0, '1\n'],
      ['cat - /dev/fd/7 <<<in 7<<<seven', 0, 'in\nseven\n'],
      ['printf "[%s]" "" b', 0, '[][b]'],
      ['no-such-program', 127, ''],
      ["sh -c 'kill -TERM $PPID; exec sleep 100'", 143, ''],
      ["sh -c 'kill -INT $PPID; exec sleep 100'", 130, ''],
    ] as const) {
      const said = await shell(place, `mesh with -- ${command}`)
      assert.deepEqual([said.code, said.stdout], [code, stdout], command)
    }
  },
)
