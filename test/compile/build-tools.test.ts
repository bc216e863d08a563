/** Each compile below `mesh with` has its settings and reaches mesh, or else the build keeps a local job count. */
import assert from 'node:assert/strict'
import { existsSync } from 'node:fs'
import { availableParallelism } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { inspectBuildDirectory } from '../../src/compile/build/build-directory.ts'
import { withJobCount } from '../../src/compile/build/job-count.ts'
import { parseCompileCommand } from '../../src/compile/cc/command/compile-command.ts'
import type { Workplace } from '../cli/mesh-process.ts'
import { lastBuild, outcomesOf, shell, succeeds } from '../e2e/compiles.ts'
import { directoryWith } from '../support/directory-with.ts'
import { lacks } from '../support/needs.ts'
import { openPlace } from './local-place.ts'

const needs = (...more: readonly ('ccache' | 'cmake' | 'ninja' | 'scons')[]) => ({
  skip: lacks('bash', 'gcc', 'make', ...more),
})

const reasonsOf = async (place: Workplace) =>
  (await lastBuild(place)).local.map(({ reason, count }) => [reason, count])

test(
  'with: a compile has the settings of its build, whatever its environment is',
  needs(),
  async () => {
    using opened = openPlace()
    const { place } = opened
    const bare = 'env -i PATH=$PATH XDG_RUNTIME_DIR=$XDG_RUNTIME_DIR'
    for (const [at, change] of [
      `${bare} MESH_WARM=0`,
      bare,
      'env HOME=$PWD/other MESH_CC_LOCAL=0',
    ].entries()) {
      const { stderr } = await succeeds(
        place,
        `mesh with -- sh -c '${change} gcc -DN=${at} -c a.c'`,
      )
      assert.match(stderr, /: sh: 1 compile\b/, change)
      assert.deepEqual(await reasonsOf(place), [['MESH_CC_LOCAL is set', 1]], change)
    }
    assert(!existsSync(join(place.directory, 'other')))
    const { stderr } = await shell(
      place,
      `mesh with --socket chosen.sock -j2 -- sh -c '${bare} gcc -c b.c'`,
      {
        MESH_CC_LOCAL: '0',
        MESH_CC_FALLBACK: '0',
      },
    )
    assert.match(stderr, /MESH0101.*chosen\.sock/s)
  },
)

test('with: the tools beside a compiler are beside its launcher', needs(), async () => {
  using opened = openPlace()
  const script = 'gcc -c a.c && $(dirname $(realpath $(command -v gcc)))/ar rc a.a a.o'
  await succeeds(opened.place, `mesh with -- sh -c '${script}' && test -s a.a`)
})

for (const generator of ['Unix Makefiles', 'Ninja'])
  test(
    `with: assembly and sub-builds of cmake reach mesh with ${generator} @tools`,
    needs('cmake', 'ninja'),
    async () => {
      using opened = openPlace({
        'c.S': '.data\n',
        'sub/d.c': 'int d;\n',
        'sub/Makefile': 'all: d.o\n',
        'CMakeLists.txt': `cmake_minimum_required(VERSION 3.21)
project(p C ASM)
include(ExternalProject)
add_library(p a.c c.S)
ExternalProject_Add(sub SOURCE_DIR \${CMAKE_SOURCE_DIR}/sub BUILD_IN_SOURCE 1 CONFIGURE_COMMAND "" INSTALL_COMMAND "")
`,
      })
      const { place } = opened
      await succeeds(
        place,
        `mesh with -- cmake -B out -G '${generator}' && mesh with -- cmake --build out`,
      )
      assert.deepEqual(outcomesOf(await lastBuild(place)), { local: 3 })
      await succeeds(
        place,
        '! grep -r launchers/path- out/CMakeCache.txt out/CMakeFiles/3.*/*.cmake',
      )
    },
  )

test(
  "with: a launcher of the user's own reaches mesh once, or keeps the local job count @tools",
  needs('cmake', 'ccache'),
  async () => {
    const project = 'cmake_minimum_required(VERSION 3.21)\nproject(p C)\n'
    using opened = openPlace({
      'CMakeLists.txt': `${project}set_property(GLOBAL PROPERTY RULE_LAUNCH_COMPILE "\${RULE}")\nadd_library(p a.c)\n`,
    })
    const { place } = opened
    await succeeds(place, 'mesh with -- cmake -B rule -DRULE=ccache && mesh make -C rule')
    assert.deepEqual(await reasonsOf(place), [['MESH_CC_LOCAL is set', 1]])
    await succeeds(place, 'mesh with -- cmake -B own -DCMAKE_C_COMPILER_LAUNCHER=nice')
    const { stderr } = await succeeds(place, "mesh with -j 50 -- sh -c 'cmake --build own'")
    const [, line = ''] =
      /has the launcher nice; add mesh to it: (.*)/.exec(stderr) ?? assert.fail(stderr)
    await succeeds(place, `${line} && echo >>a.c && mesh with -- cmake --build own`)
    assert.match((await succeeds(place, 'mesh cc --stats')).stdout, /: cmake: 1 compile/)
  },
)

test(
  'with: a ninja or make below a script gets the job count only if its compiles reach mesh',
  needs(),
  async () => {
    using opened = openPlace({
      'by-name/build.ninja': 'rule c\n command = cc -c $in\n',
      'by-path/build.ninja': 'rule c\n command = /opt/bin/gcc -c $in\n',
      'bin/ninja': '#!/bin/sh\necho "$@"\n',
      'bin/make': '#!/bin/sh\necho "$@"\n',
    })
    const script = 'ninja -C by-name; ninja -C by-path; make -j CC=/opt/bin/gcc; make -j CC=clang'
    const { stdout, stderr } = await succeeds(
      opened.place,
      `chmod +x bin/*; PATH=$PWD/bin:$PATH mesh with -j 50 -- sh -c '${script}'`,
    )
    assert.equal(
      stdout,
      `-j50 -C by-name\n-C by-path\n-j${availableParallelism()} CC=/opt/bin/gcc\n-j50 CC=clang\n`,
    )
    assert.match(stderr, /by-path names its compiler by a path/)
  },
)

test(
  'with: scons compiles through mesh, keeps its site directory, and rebuilds nothing without mesh @tools',
  needs('scons'),
  async () => {
    using opened = openPlace({
      SConstruct: "Environment().Library(NAME, ['a.c', 'b.c'])\n",
      'site_scons/site_init.py': "NAME = 'p'\n",
    })
    const { place } = opened
    await succeeds(place, 'mesh with -- scons && test -s libp.a && scons -q')
    assert.deepEqual(await reasonsOf(place), [['MESH_CC_LOCAL is set', 2]])
    const { stderr } = await succeeds(place, 'mesh with -- scons --site-dir=site_scons')
    assert.match(stderr, /scons does not find mesh; add to SConstruct/)
  },
)

test('with: waf gets the job count in its own way', () => {
  const jobsOf = (words: string[], env = {}) =>
    withJobCount({ words, env }, 9, { cwd: '/' }).env['JOBS']
  assert.deepEqual([jobsOf(['python3', 'waf']), jobsOf(['./waf'], { JOBS: '2' })], ['9', '2'])
  for (const [compiler, isBypassed] of [
    ['/usr/bin/gcc', true],
    ['/state/launchers/path-a/gcc', false],
  ] as const) {
    const out = directoryWith({ 'c4che/_cache.py': `CC = ['${compiler}']\n` })
    const top = directoryWith({ '.lock-waf_linux_build': `out_dir = '${out}'\n` })
    assert.equal(inspectBuildDirectory(['./waf'], top).obstacle !== undefined, isBypassed)
  }
})

test('cc: the probes of cgo, waf and scons are no compiles', () => {
  for (const [cwd, source] of [
    ['/p', '/tmp/cgo-gcc-input-123.c'],
    ['/p/build/.conf_check_0a1b/testbuild', '../test.c'],
    ['/p', '.sconf_temp/conftest_0a1b_0.c'],
  ] as const)
    assert.equal(parseCompileCommand(['gcc', '-c', source], cwd), undefined, source)
})

test('with: a busy command whose compilers only probe gets no advice', needs(), async () => {
  using opened = openPlace({
    'conftest.c': 'int a;\n',
    configure: 'gcc -c conftest.c; (ulimit -t 3; while :; do :; done) 2>/dev/null || true\n',
  })
  assert.doesNotMatch((await succeeds(opened.place, 'mesh with -- sh configure')).stderr, /mesh/)
})

test(
  'cc: a compile is cached at once after the link to its sysroot has changed',
  needs(),
  async () => {
    using opened = openPlace({
      'one/usr/include/v.h': 'int v = 1;\n',
      'two/usr/include/v.h': 'int v = 2;\n',
      'a.c': '#include <v.h>\n',
    })
    const { place } = opened
    for (const name of ['one', 'two']) {
      await succeeds(place, `ln -sfn ${name} root; mesh with -- gcc --sysroot=$PWD/root -c a.c`)
      assert.deepEqual(await reasonsOf(place), [['MESH_CC_LOCAL is set', 1]], name)
    }
  },
)

test('with: the summary names failed compiles only if the build fails', needs(), async () => {
  using opened = openPlace({ 'bad.c': '#error expected\n' })
  const summaryOf = async (script: string) =>
    (await shell(opened.place, `mesh with -- sh -c '${script}'`)).stderr
  assert.match(await summaryOf('gcc -c bad.c'), /; failed: bad\.c; sh exited with 1$/m)
  assert.doesNotMatch(await summaryOf('! gcc -c bad.c'), /failed:/)
})
