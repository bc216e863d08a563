/** A checkout's paths are mapped exactly, or not at all. Checkouts share through one local cache here. @tools */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { lastBuild, outcomesOf, succeeds } from '../e2e/compiles.ts'
import { lacks, type Need } from '../support/needs.ts'
import { openPlace } from './local-place.ts'

const needs = (...more: readonly Need[]) => ({
  skip: lacks('bash', 'gcc', 'make', ...more),
})
const CHECKOUT = {
  'ann/p/.mesh-cc.toml': 'map-paths = true\n',
  'ann/p/src/m.c': '#include <stdio.h>\nint main(void) { puts(__FILE__); }\n',
  'ann/p/src/size.c': 'int size = sizeof __FILE__;\n',
  'ann/p/out/.keep': '',
}

test(
  'map-paths: coverage reports and split DWARF find their files',
  needs('lcov', 'llvm-bcanalyzer-22'),
  async () => {
    using opened = openPlace(CHECKOUT)
    await succeeds(
      opened.place,
      `set -e; cd ann/p; TOP=$PWD; cd out
    mesh cc gcc --coverage -c $TOP/src/m.c; gcc --coverage m.o; ./a.out
    gcov m.o; grep '1:  *2:int main' m.c.gcov
    lcov -c -d . -o m.info; genhtml m.info -o html; grep -r __FILE__ html
    mesh cc gcc -g -gdwarf-4 -gsplit-dwarf -c $TOP/src/m.c; gcc m.o; llvm-dwp-22 -e a.out -o a.dwp`,
    )
  },
)

test(
  'map-paths: a command with its own prefix map or absolute path gives the same object as without mesh',
  needs('clang', 'clang-22'),
  async () => {
    using opened = openPlace(CHECKOUT)
    await succeeds(opened.place, 'cp -r ann bernard')
    for (const compiler of ['gcc', 'clang', 'clang-22'])
      for (const options of [
        '-fmacro-prefix-map=$PWD/= -c $PWD/src/m.c',
        '-g -ffile-prefix-map=$PWD=NAME -c $PWD/src/m.c',
        '-g -fdebug-prefix-map=$PWD/src=s -c $PWD/src/m.c',
        '-DTOP=$PWD -c $PWD/src/m.c',
        // The object depends on the path without containing it.
        '-fmacro-prefix-map=src=$PWD/src -c src/size.c',
      ])
        for (const name of ['ann', 'bernard'])
          await succeeds(
            opened.place,
            `cd ${name}/p; ${compiler} ${options} -o plain.o && mesh with -- ${compiler} ${options} -o x.o && cmp x.o plain.o`,
          )
  },
)

test('map-paths: a #line is mapped only in the checkout that it names', needs(), async () => {
  using opened = openPlace(CHECKOUT)
  const { place } = opened
  await succeeds(
    place,
    `sed -i "1i #line 1 \\"$PWD/ann/p/gone.y\\"" ann/p/src/m.c; cp -r ann bernard`,
  )
  const fileIn = async (name: string) =>
    (await succeeds(place, `cd ${name}/p; mesh with -- gcc -c src/m.c && gcc m.o && ./a.out`))
      .stdout
  assert.deepEqual(
    [await fileIn('ann'), await fileIn('bernard')],
    ['./gone.y\n', `${place.directory}/ann/p/gone.y\n`],
  )
})

test(
  'map-paths: a worktree or clone inside the checkout is one of its own, and a submodule is not',
  needs('git'),
  async () => {
    using opened = openPlace(CHECKOUT)
    const { place } = opened
    await succeeds(
      place,
      `set -e; cd ann/p; git init; git add .; git -c user.name=test -c user.email=test@example.org commit -m first
    git worktree add .worktrees/one; git worktree add .worktrees/off; git clone . clone
    git -c protocol.file.allow=always submodule add $PWD sub
    echo 'map-paths = false' >.worktrees/off/.mesh-cc.toml`,
    )
    for (const [top, file, outcome] of [
      ['.', './src/m.c', 'local'],
      ['.worktrees/one', './src/m.c', 'localHit'],
      ['clone', './src/m.c', 'localHit'],
      ['sub', './sub/src/m.c', 'local'],
      ['.worktrees/off', `${place.directory}/ann/p/.worktrees/off/src/m.c`, 'local'],
    ] as const) {
      const { stdout } = await succeeds(
        place,
        `cd ann/p/${top}; cd out; mesh with -- gcc -g -c $OLDPWD/src/m.c && gcc m.o && ./a.out`,
      )
      assert.deepEqual(
        [stdout, outcomesOf(await lastBuild(place))],
        [`${file}\n`, { [outcome]: 1 }],
        top,
      )
    }
  },
)

test(
  'map-paths: fetched sources in a build directory beside the checkout are shared',
  needs('cmake'),
  async () => {
    using opened = openPlace({
      ...CHECKOUT,
      'ann/p/CMakeLists.txt': `cmake_minimum_required(VERSION 3.24)
project(p C)
include(FetchContent)
FetchContent_Declare(d URL \${CMAKE_SOURCE_DIR}/d)
FetchContent_MakeAvailable(d)
add_executable(m src/m.c)
`,
      'ann/p/d/CMakeLists.txt': 'add_library(d d.c)\n',
      'ann/p/d/d.c': 'int d;\n',
    })
    const { place } = opened
    await succeeds(place, 'cp -r ann bernard')
    for (const [name, outcomes] of [
      ['ann', { local: 2 }],
      ['bernard', { localHit: 2 }],
    ] as const) {
      await succeeds(
        place,
        `cd ${name}; CFLAGS=-g mesh with -- cmake -S p -B build && mesh make -C build`,
      )
      assert.deepEqual(outcomesOf(await lastBuild(place)), outcomes)
    }
  },
)

test('map-paths: a compiler that was missing at first gets the mapping', needs(), async () => {
  using opened = openPlace(CHECKOUT)
  const compile = 'mesh with -- mesh cc $PWD/gcc -c $PWD/src/m.c'
  const { stdout } = await succeeds(
    opened.place,
    `cd ann/p; ${compile}; ln -s $(which gcc) gcc; ${compile}; gcc m.o; ./a.out`,
  )
  assert.equal(stdout, './src/m.c\n')
})
