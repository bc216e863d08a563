/** Builds that work without mesh work with it, also where they depend on their surroundings. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { parseCompileCommand } from '../../src/compile/cc/command/compile-command.ts'
import { lastBuild, outcomesOf, succeeds } from '../e2e/compiles.ts'
import { lacks, NEWER_COMPILERS } from '../support/needs.ts'
import { PROGRAMS } from '../support/programs.ts'
import { withWarmProcess } from '../support/warm-process.ts'
import { Workplace } from '../cli/mesh-process.ts'

test('cc: a compile with an unknown option and its value is queued and counted, with a reason', () => {
  for (const [options, reason] of [
    ['-Xclang -plugin-arg-style -Xclang strict', undefined],
    ['-MJ f', 'it has the option -MJ'],
    ['-Xclang -fdebug-compilation-dir -Xclang .', undefined],
    ['--unknown value', 'it has the option --unknown'],
    ['b.c', 'it has the further operand b.c'],
    ['-L dir', undefined],
  ]) {
    const command = parseCompileCommand(`clang ${options} -c a.c`.split(' '), '/p')
    assert.deepEqual([command?.source, command?.uncachedReason?.text], ['a.c', reason])
  }
})

test('mesh starts through a linked bin directory', { skip: lacks('bash') }, async () => {
  using place = new Workplace()
  await succeeds(
    place,
    `set -e; mkdir -p prefix/bin prefix/lib other direct; ln -s ${PROGRAMS}/.. prefix/lib/mesh
    ln -s ../lib/mesh/bin/mesh ../lib/mesh/bin/mesh-node prefix/bin
    ln -s $PWD/prefix/bin other/bin; ln -s ${PROGRAMS} direct/bin
    for bin in $PWD/other/bin other/bin $PWD/direct/bin; do $bin/mesh --version; $bin/mesh-node --version; done`,
  )
})

test('a build and its compilers inherit descriptors', { skip: lacks('bash', 'gcc') }, async () => {
  using place = new Workplace({ MESH_CC_LOCAL: '1' })
  place.write('a.c', 'int inherited;\n')
  const { stdout } = await succeeds(
    place,
    'mesh with -- gcc -x c -c /proc/self/fd/7 -o a.o 7< <(cat a.c) && nm a.o',
  )
  assert.match(stdout, /inherited/)
})

test(
  'each session of fakeroot gets a resident process that works @tools',
  { skip: lacks('bash', 'gcc', 'make', 'fakeroot') },
  async () => {
    using place = new Workplace({ MESH_CC_LOCAL: '1' })
    using _ = withWarmProcess(place)
    for (const name of ['a', 'b', 'c']) place.write(`${name}.c`, `int ${name};\n`)
    place.write('Makefile', 'all: a.o b.o c.o\n')
    for (const outcomes of [{ local: 3 }, { localHit: 3 }]) {
      const { stderr } = await succeeds(place, 'fakeroot mesh make -s -B')
      assert.doesNotMatch(stderr, /ended early/)
      assert.deepEqual(outcomesOf(await lastBuild(place)), outcomes)
    }
  },
)

test(
  'cmake scans for modules with a clang outside /usr @tools',
  { skip: lacks('bash', 'newer compilers') },
  async () => {
    using place = new Workplace({
      MESH_CC_LOCAL: '1',
      CXX: 'clang++',
      PATH: `${NEWER_COMPILERS}/bin:/usr/bin:/bin`,
    })
    place.write('a.cc', '#include <stdfloat>\nint a;\n')
    place.write(
      'CMakeLists.txt',
      'cmake_minimum_required(VERSION 3.28)\nproject(p CXX)\nset(CMAKE_CXX_STANDARD 23)\nadd_library(p a.cc)\n',
    )
    const { stdout } = await succeeds(
      place,
      'mesh with -- cmake -B build -G Ninja && mesh with -- ninja -C build',
    )
    assert.match(stdout, /Scanning .*a\.cc/)
    assert.deepEqual(outcomesOf(await lastBuild(place)), { local: 1 })
  },
)
