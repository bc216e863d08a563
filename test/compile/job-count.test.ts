/** A build tool under `mesh with` is parallel only if it is so alone, or if the user asks. A bare `-j` gets mesh's count. */
import assert from 'node:assert/strict'
import { availableParallelism } from 'node:os'
import { test } from 'node:test'
import { withJobCount } from '../../src/compile/build/job-count.ts'
import type { Workplace } from '../cli/mesh-process.ts'
import { shell, succeeds } from '../e2e/compiles.ts'
import { directoryWith } from '../support/directory-with.ts'
import { lacks, NEWER_TOOLS } from '../support/needs.ts'
import { openPlace } from './local-place.ts'

/** A slow `clean` lets a race show. `left` ends only if `right` runs beside it. */
const Makefile = `.PHONY: all clean
all: program
program:; @touch $@; echo built
clean:; @sleep 0.2; rm -f program; echo cleaned
re: clean all
below:; @$(MAKE) -s re
jobs:; @echo $(filter -j%,$(MFLAGS))
bare-below:; @$(MAKE) -sj jobs
long-below:; @$(MAKE) --jobs -s jobs
variable-below:; @MAKEFLAGS=sj $(MAKE) jobs
repeats:; @$(MAKE) $(MFLAGS) -s jobs
left:; @until rm right.done 2>/dev/null; do sleep 0.05; done
right:; @touch right.done
`
const ADVICE = /^mesh: without -j, (.*) runs one job at a time; to use the farm, give it -j/gm
const advisedIn = (stderr: string) => Array.from(stderr.matchAll(ADVICE), ([, tool]) => tool)
/** The count of a build without workers. */
const CPUS = availableParallelism()

type Case = readonly [line: string, stdout: string, advised?: string]

async function assertRuns(place: Workplace, cases: readonly Case[], prefix = '') {
  for (const [line, expected, advised] of cases) {
    const { stdout, stderr } = await succeeds(place, prefix + line)
    assert.deepEqual([stdout.trim(), advisedIn(stderr)], [expected, advised ? [advised] : []], line)
  }
}

for (const [bin, title, skip] of [
  ['/nonexistent', 'the make of this machine', lacks('bash', 'make')],
  [`${NEWER_TOOLS}/bin`, 'make 4.4 @tools', lacks('bash', 'a newer make and ninja')],
] as const)
  test(`make: only -j runs jobs in parallel with ${title}`, { skip }, async () => {
    using opened = openPlace({ Makefile })
    const rebuilt = 'cleaned\nbuilt'
    await assertRuns(
      opened.place,
      [
        ['mesh make re && test -e program', rebuilt, 'make'],
        ['mesh make clean all && test -e program', rebuilt, 'make'],
        ['mesh make below && test -e program', rebuilt, 'make'],
        ['mesh with -- $REAL_MAKE re', rebuilt, 'make'],
        ['MESH_WARM=0 mesh make re', rebuilt, 'make'],
        ["mesh with -j7 -- sh -c 'make re; make -s a.o'", rebuilt, 'make'],
        ["mesh with -j7 -- sh -c 'make re; make -sj b.o'", rebuilt],
        ['mesh make -j1 re', rebuilt],
        ['mesh make -j jobs', `-j${CPUS}`],
        ['mesh make -j 3 jobs', '-j3'],
        ['mesh with -j7 -- make jobs', '-j7'],
        ['mesh with -j7 -- make -j left right', ''],
        ['mesh with -j7 -- make -j3 jobs', '-j3'],
        ['mesh with -j7 -- make -sj repeats', '-j7'],
        ['MAKEFLAGS=-j mesh with -j7 -- sh -c "$REAL_MAKE jobs"', '-j7'],
        ["mesh with -j7 -- sh -c 'make --jobs jobs; GNUMAKEFLAGS=kj make jobs'", '-j7\n-j7'],
        ["mesh with -j7 -- sh -c 'make bare-below long-below variable-below'", '-j7\n-j7\n-j7'],
        ['mesh with -- $REAL_MAKE bare-below', `-j${CPUS}`, 'make'],
      ],
      `PATH=${bin}:$PATH; REAL_MAKE=$(command -v make); `,
    )
  })

test(
  'cmake: makefiles are serial without -j, and ninja is not @tools',
  { skip: lacks('bash', 'cmake', 'make', 'ninja') },
  async () => {
    using opened = openPlace({
      'CMakeLists.txt':
        'cmake_minimum_required(VERSION 3.21)\nproject(p C)\nadd_library(p a.c)\nadd_custom_target(t ALL ../jobs)\n',
      jobs: `#!/bin/sh\n[ -z "$MAKELEVEL" ] || echo $(echo "$MAKEFLAGS" | grep -oe ' -j[0-9]*') >../seen\n`,
      // A count in the variable would reach the makefiles of a sub-build.
      'logging/ninja':
        '#!/bin/sh\necho "$@" $CMAKE_BUILD_PARALLEL_LEVEL >../seen\nexec /usr/bin/ninja "$@"\n',
      'CMakePresets.json': JSON.stringify({
        version: 3,
        configurePresets: [
          { name: 'base', hidden: true, binaryDir: '${sourceDir}/${presetName}' },
          { name: 'made', inherits: 'base', generator: 'Unix Makefiles' },
          { name: 'fast', inherits: 'base', generator: 'Ninja' },
        ],
        buildPresets: [
          { name: 'fast', configurePreset: 'made' },
          { name: 'made', configurePreset: 'fast' },
        ],
      }),
    })
    const { place } = opened
    await succeeds(
      place,
      'mesh with -- cmake --preset made && mesh with -- cmake --preset fast -DCMAKE_MAKE_PROGRAM=$PWD/logging/ninja',
    )
    const cases: readonly Case[] = [
      ['mesh with -- cmake --build made', '', 'cmake --build'],
      ['mesh with -- cmake --build --preset fast', '', 'cmake --build'],
      ["mesh with -j7 -- sh -c 'cmake --build made --clean-first'", '', 'cmake --build'],
      ['mesh with -- cmake --build made -j', `-j${CPUS}`],
      ['mesh with -j7 -- cmake --build made', '-j7'],
      ['mesh with -j7 -- cmake --build made --parallel 3', '-j3'],
      ["mesh with -j7 -- sh -c 'cmake --build made --parallel --target t'", '-j7'],
      ["mesh with -j7 -- sh -c 'cmake --build made -- -kj'", '-j7'],
      ["mesh with -j7 -- sh -c 'CMAKE_BUILD_PARALLEL_LEVEL= cmake --build made'", '-j7'],
      ['MAKEFLAGS=-j mesh with -- cmake --build made', `-j${CPUS}`],
      ['mesh with -- cmake --build fast', `-j ${CPUS}`],
      ["mesh with -j7 -- sh -c 'cmake --build --preset made'", '-j 7'],
      ['mesh with -j7 -- cmake --build fast -j3', '-j 3'],
    ]
    await assertRuns(
      place,
      cases.map(([line, ...rest]) => [`${line} >&2 && cat seen`, ...rest]),
    )
  },
)

test('scons: only -j runs jobs in parallel @tools', { skip: lacks('bash', 'scons') }, async () => {
  using opened = openPlace({ SConstruct: "print(GetOption('num_jobs'))\n" })
  await assertRuns(opened.place, [
    ['mesh with -- scons -s', '1', 'scons'],
    ["mesh with -j7 -- sh -c 'scons -s'", '1'],
    ['mesh with -- scons -j -s .', `${CPUS}`],
    ['mesh with -j7 -- scons -s', '7'],
    ["mesh with -j7 -- sh -c 'scons -sj .; scons -s --jobs; scons -sj 3'", '7\n7\n3'],
    ["SCONSFLAGS=-j mesh with -j7 -- sh -c 'scons -s'", '7'],
  ])
})

test('with: ctest and Debian builds get a count only where they are parallel alone, or on request', () => {
  const cwd = directoryWith({})
  for (const [line, env, words, options] of [
    ['ctest', {}, 'ctest'],
    ['ctest -j --test-dir out', {}, `ctest -j${CPUS} --test-dir out`],
    ['ctest --parallel 3', {}, 'ctest --parallel 3'],
    ['ctest -- -j', {}, 'ctest -- -j'],
    ['ctest', { CTEST_PARALLEL_LEVEL: '' }, `ctest -j${CPUS}`],
    ['ctest', { CTEST_PARALLEL_LEVEL: '3' }, 'ctest'],
    ['fakeroot debian/rules binary', {}, 'fakeroot debian/rules binary'],
    [
      'debian/rules',
      { DEB_BUILD_OPTIONS: 'parallel nocheck' },
      'debian/rules',
      'parallel=9 nocheck',
    ],
    [
      'dpkg-buildpackage',
      { DEB_BUILD_OPTIONS: 'nocheck' },
      'dpkg-buildpackage',
      'nocheck parallel=9',
    ],
    ['dpkg-buildpackage', { DEB_BUILD_OPTIONS: 'parallel=2' }, 'dpkg-buildpackage', 'parallel=2'],
    ['dpkg-buildpackage -j -b', {}, 'dpkg-buildpackage -j9 -b', 'parallel=9'],
  ] as const) {
    const counted = withJobCount({ words: line.split(' '), env }, 9, { cwd })
    assert.deepEqual(
      [counted.words.join(' '), counted.env['DEB_BUILD_OPTIONS'], counted.env['MAKEFLAGS']],
      [words, options, undefined],
    )
  }
})

test(
  'make: it is not run again after the resident process is lost',
  { skip: lacks('bash', 'make') },
  async () => {
    using opened = openPlace({ Makefile: `${Makefile}depend:; @kill -KILL $(RESIDENT)\n` })
    await succeeds(opened.place, 'mesh make a.o')
    const { stdout, code } = await shell(
      opened.place,
      `mesh make clean depend all RESIDENT=${opened.warm.pid()}`,
    )
    assert.deepEqual([code, stdout], [0, 'cleaned\nbuilt\n'])
  },
)
