/**
 * Each thing that `mesh with` adds to a build meets a project that sets the same thing, and the project wins. The options
 * that map paths are in path-mapping.test.ts. @tools
 */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { test } from 'node:test'
import { withJobCount } from '../../src/compile/build/job-count.ts'
import { lastBuild, outcomesOf, shell, succeeds } from '../e2e/compiles.ts'
import { manifest } from '../e2e/crates.ts'
import { lacks, NEWER_COMPILERS, NEWER_RUST, type Need } from '../support/needs.ts'
import { openPlace } from './local-place.ts'

const needs = (...more: readonly Need[]) => ({
  skip: lacks('bash', 'gcc', 'make', ...more),
})
/** Changes the program, but only if the compiler follows it directly. */
const WRAPPER = '#!/bin/sh\ncase $1 in */mesh-cc) exec "$@" ;; esac\nexec "$@" -DV=2\n'
const MAIN =
  '#include <stdio.h>\n#ifndef V\n#define V 1\n#endif\nint main(void) { printf("%d\\n", V); }\n'

type Case = readonly [line: string, stdout: string]

/** Runs each line with `$WITH` as `mesh with`, and without mesh. */
async function assertUnchanged(files: Readonly<Record<string, string>>, cases: readonly Case[]) {
  using opened = openPlace({ wrapper: WRAPPER, 'main.c': MAIN, ...files })
  for (const [line, stdout] of cases)
    for (const WITH of ['', 'mesh with --'])
      assert.equal(
        (await succeeds(opened.place, line, { WITH })).stdout,
        stdout,
        `${WITH}: ${line}`,
      )
}

test('with: the manual lists each variable that a build gets', needs(), async () => {
  const ENV = '#!/bin/sh\nexec env\n'
  using opened = openPlace({ SConstruct: '', waf: ENV, 'debian/rules': ENV })
  const linesOf = async (line: string) =>
    new Set((await succeeds(opened.place, line)).stdout.split('\n'))
  const added = (await linesOf('mesh with ./waf; mesh with -j2 debian/rules')).difference(
    await linesOf('./waf; :'),
  )
  const manual = readFileSync(new URL('../../docs/compile-reference.md', import.meta.url), 'utf8')
  const [section = ''] = /^## What mesh adds to a build[^]*?^## /m.exec(manual) ?? []
  const names = Array.from(added, (line) =>
    line.replace(/=.*/, '').replace(/(?<=^MESH_).*|(?<=^CMAKE_)\w+(?=_LAUNCHER)/, '*'),
  )
  assert(names.length > 10)
  assert.deepEqual(
    names.filter((name) => !/^(?:_|SHLVL)$/.test(name) && !section.includes(`\`${name}\``)),
    [],
  )
})

test("with: PATH leads to the project's own compiler", needs(), () =>
  assertUnchanged({ 'own/gcc': '#!/bin/sh\necho own\n', 'first/cmake': '#!/bin/sh\n' }, [
    ["$WITH sh -c 'PATH=$PWD/own:$PATH gcc'", 'own\n'],
    ['PATH=$PWD/first:own:$PATH $WITH gcc', 'own\n'],
    ["PATH=.:$PATH $WITH sh -c 'cd own; gcc'", 'own\n'],
    ["PATH=$PWD/installed:$PATH $WITH sh -c 'cp -r own installed; gcc; rm -r installed'", 'own\n'],
  ]),
)

test("with: make's own job count and MAKEFILES win", needs(), () => {
  const ORDERED = 'all: a b\na:; @sleep 0.2; echo a\nb:; @echo b\n'
  return assertUnchanged(
    {
      Makefile: 'all:; @echo $(filter -j%,$(MFLAGS))\nfiles:; @echo $(MAKEFILES) $(V)\n',
      'three.mk': 'MAKEFLAGS += -j3\ninclude Makefile\n',
      'ordered.mk': `${ORDERED}clean: a\n`,
      'serial.mk': `.NOTPARALLEL:\n${ORDERED}`,
      'again.mk': 'MAKEFILES += v.mk\nall:; @$(MAKE) -sf ordered.mk clean b\n',
      'v.mk': 'V = 2\n',
      'more.mk': 'MAKEFILES += v.mk\nall:; @echo $(MAKEFILES); $(MAKE) -s files\n',
    },
    [
      ['MAKEFLAGS=kj3 $WITH make', '-j3\n'],
      ['GNUMAKEFLAGS=--jobs=3 $WITH make', '-j3\n'],
      ['$WITH make -f three.mk', '-j3\n'],
      ["$WITH sh -c 'make -f three.mk CC=/opt/gcc'", '-j3\n'],
      ['$WITH make -f serial.mk', 'a\nb\n'],
      ['MAKEFILES=v.mk $WITH make files', 'v.mk 2\n'],
      ['$WITH make -f again.mk', 'a\nb\n'],
      ["$WITH sh -c 'MAKEFILES=v.mk make -f ordered.mk a b'", 'a\nb\n'],
      ['$WITH make -f more.mk', 'v.mk\nv.mk 2\n'],
      ['$WITH make -f ordered.mk MAKEFILES=v.mk a b', 'a\nb\n'],
      ["$WITH sh -c 'make -f ordered.mk MAKEFILES=v.mk a b'", 'a\nb\n'],
    ],
  )
})

test("with: ninja's own job count and pools win", needs('ninja'), async () => {
  const rule = 'rule r\n command = mkdir lock && sleep 0.1 && rmdir lock\n'
  const steps = 'build x: r\nbuild y: r\n'
  await assertUnchanged(
    {
      'build.ninja': rule + steps,
      'pool.ninja': `pool one\n depth = 1\n${rule} pool = one\n${steps}`,
    },
    [
      ["$WITH ninja -j1 >&2 && $WITH sh -c 'ninja -j1' >&2", ''],
      ['$WITH ninja -f pool.ninja >&2', ''],
    ],
  )
  assert.deepEqual(
    withJobCount({ words: ['samu'], env: { SAMUFLAGS: '-j1' } }, 9, { cwd: '/' }).words,
    ['samu'],
  )
})

const RULE = '<CMAKE_ASM_COMPILER> -DV=2 -o <OBJECT> -c <SOURCE>'
const CMAKE_FILES = {
  'v.S': '#ifndef V\n#define V 1\n#endif\n.section .note.GNU-stack\n.data\n.globl v\nv: .byte V\n',
  'use.c': '#include <stdio.h>\nextern char v;\nint main(void) { printf("%d\\n", v); }\n',
  linker: '#!/bin/sh\ntouch linked\nexec "$@"\n',
  'toolchain.cmake': `set(CMAKE_ASM_COMPILE_OBJECT "${RULE}" CACHE STRING "")\n`,
  'define.cmake': 'add_compile_definitions(V=2)\n',
  'CMakeLists.txt': `cmake_minimum_required(VERSION 3.21)
if(HOOK AND NOT CMAKE_PROJECT_INCLUDE_BEFORE)
set(CMAKE_PROJECT_INCLUDE_BEFORE \${HOOK} CACHE FILEPATH "")
endif()
project(p C ASM)
set(WRAPPER \${CMAKE_SOURCE_DIR}/wrapper)
include(choice.cmake OPTIONAL)
add_subdirectory(sub)
`,
  'sub/CMakeLists.txt':
    'project(sub C)\nadd_executable(c ../main.c)\nadd_executable(s ../use.c ../v.S)\n',
}

for (const [bin, generator, title] of [
  ['/usr/bin', 'Unix Makefiles', "Debian's cmake"],
  [`${NEWER_COMPILERS}/bin`, 'Ninja', 'a newer cmake'],
] as const)
  test(
    `with: a project's launchers, rules and hooks win under ${title}`,
    bin === '/usr/bin' ? needs('cmake', 'make') : needs('cmake', 'ninja', 'newer compilers'),
    async () => {
      using opened = openPlace({ ...CMAKE_FILES, wrapper: WRAPPER, 'main.c': MAIN })
      const { place } = opened
      await succeeds(place, `mkdir bin; ln -s ${bin}/cmake bin`)
      place.env['PATH'] = `${place.directory}/bin:${place.env['PATH']}`
      const configure = (options = '') =>
        succeeds(place, `rm -rf out; mesh with -- cmake -B out -G '${generator}' ${options}`)
      const build = async () =>
        (
          await succeeds(
            place,
            'mesh with -- cmake --build out --clean-first >&2 && echo $(out/sub/c; out/sub/s; find out -name linked -printf %f)',
          )
        ).stdout.trim()
      for (const [options, expected] of [
        ['--toolchain toolchain.cmake', '1 2'],
        ['-DHOOK=$PWD/define.cmake', '2 2'],
        ['', '1 1'],
      ]) {
        await configure(options)
        assert.equal(await build(), expected, options)
      }
      assert.equal(
        Object.values(outcomesOf(await lastBuild(place))).reduce((a, b) => a + b),
        3,
      )

      // The project makes these choices in a directory that already has mesh.
      await succeeds(place, 'cp out/CMakeCache.txt saved')
      for (const [choice, expected] of [
        ['set(CMAKE_C_COMPILER_LAUNCHER ${WRAPPER} CACHE STRING "")', '2 1'],
        [
          'if(NOT CMAKE_C_COMPILER_LAUNCHER)\nset(CMAKE_C_COMPILER_LAUNCHER ${WRAPPER})\nendif()',
          '2 1',
        ],
        ['set_property(GLOBAL PROPERTY RULE_LAUNCH_COMPILE ${WRAPPER})', '2 2'],
        ['set(CMAKE_C_COMPILE_OBJECT "N=1 ${CMAKE_C_COMPILE_OBJECT} -DV=2")', '2 1'],
        [
          'set(CMAKE_PROJECT_INCLUDE_BEFORE ${CMAKE_SOURCE_DIR}/define.cmake CACHE FILEPATH "")',
          '2 2',
        ],
        ['find_program(CMAKE_C_LINKER_LAUNCHER linker ${CMAKE_SOURCE_DIR})', '1 1 linked'],
      ] as const) {
        place.write('choice.cmake', `${choice}\n`)
        await succeeds(place, 'cp saved out/CMakeCache.txt && cmake out')
        assert.equal(await build(), expected, choice)
      }
      await succeeds(place, 'rm -r .local/state/mesh && cmake -U MESH_CC_LAUNCHER out')
      const { stdout } = await shell(
        place,
        'grep /launchers/ out/CMakeCache.txt; grep -r mesh-cc out --include=*.{make,ninja}',
      )
      assert.equal(stdout, '')
    },
  )

test("with: cmake's own job count and make win", needs('cmake'), () =>
  assertUnchanged(
    {
      'CMakeLists.txt':
        'cmake_minimum_required(VERSION 3.23)\nproject(p NONE)\nadd_custom_target(t ALL ../jobs)\n',
      jobs: '#!/bin/sh\necho "$MAKEFLAGS" | grep -o -e "-j[0-9][0-9]*" >../seen\n',
      'own-make': '#!/bin/sh\necho own >../seen\n',
      'CMakePresets.json': '{"version": 4, "include": ["more.json"]}',
      'more.json': JSON.stringify({
        version: 4,
        configurePresets: [{ name: 'p', binaryDir: 'out' }],
        buildPresets: [{ name: 'p', configurePreset: 'p', jobs: 97 }],
      }),
    },
    [
      ['$WITH cmake --preset p >&2 && $WITH cmake --build --preset p >&2 && cat seen', '-j97\n'],
      ["$WITH sh -c 'cmake --build --preset p' >&2 && cat seen", '-j97\n'],
      ['MAKEFLAGS=-j98 $WITH cmake --build out >&2 && cat seen', '-j98\n'],
      ['CMAKE_BUILD_PARALLEL_LEVEL=99 $WITH cmake --build out >&2 && cat seen', '-j99\n'],
      ['MAKE=$PWD/own-make $WITH cmake --build out >&2 && cat seen', 'own\n'],
    ],
  ),
)

test("with: an SConstruct's own job count and SPAWN win", needs('scons'), async () => {
  const PRINTS = "print(GetOption('num_jobs'))\n"
  await assertUnchanged(
    {
      SConstruct: `SetOption('num_jobs', 97)\n${PRINTS}`,
      spawns:
        "Environment(tools=['gcc'], SPAWN=lambda sh, escape, cmd, args, env: print(args[0])).Object('a.c')\n",
    },
    [
      ["$WITH scons -s && $WITH sh -c 'scons -s'", '97\n97\n'],
      ['SCONSFLAGS=-j3 $WITH scons -s', '3\n'],
      ['$WITH scons -sf spawns', 'gcc\n'],
    ],
  )
})

test("with: cargo's own job count and wrapper win", needs('a newer Rust'), () => {
  const run = (command: string) =>
    `PATH=${NEWER_RUST}/bin:$PATH; rm -rf p/target; ${command} 2>&1 | grep -o 'says .*'`
  return assertUnchanged(
    {
      'p/Cargo.toml': manifest('p'),
      'p/src/lib.rs': '',
      'p/build.rs':
        'fn main() { println!("cargo:warning=says {:?} {}", option_env!("OWN"), std::env::var("NUM_JOBS").unwrap()) }',
      'p/own': '#!/bin/sh\nOWN=1 exec "$@"\n',
      'p/.cargo/config.toml': '[build]\njobs = 97\nrustc-wrapper = "./own"\n',
    },
    [
      'cd p; $WITH cargo check',
      "$WITH sh -c 'cd p; cargo check'",
      `$WITH sh -c 'cd p; ${NEWER_RUST}/bin/cargo check -j97'`,
      `$WITH cargo check --manifest-path p/Cargo.toml --config build.jobs=97 --config 'build.rustc-wrapper="p/own"'`,
      'CARGO_BUILD_JOBS=97 CARGO_BUILD_RUSTC_WRAPPER=$PWD/p/own $WITH cargo check --manifest-path p/Cargo.toml',
    ].map((command) => [run(command), 'says Some("1") 97\n']),
  )
})

test("with: ccache's own prefix wins", needs('ccache'), () => {
  const build = '$WITH ccache gcc -c main.c && gcc main.o && ./a.out'
  return assertUnchanged({}, [
    [`CCACHE_PREFIX=$PWD/wrapper ${build}`, '2\n'],
    [`ccache -o prefix_command=$PWD/wrapper && ${build}`, '2\n'],
  ])
})

test("with: a Debian build's own job count wins", needs('dpkg-buildpackage'), () =>
  assertUnchanged(
    {
      'debian/changelog':
        'pp (1) unstable; urgency=low\n\n  * First.\n\n -- Test <test@example.org>  Thu, 01 Jan 2026 00:00:00 +0000\n',
      'debian/control': 'Source: pp\nRules-Requires-Root: no\n\nPackage: pp\nArchitecture: all\n',
      'debian/rules': '#!/usr/bin/make -f\nbuild:; @echo $(DEB_BUILD_OPTIONS) $(MFLAGS)\n',
    },
    [
      ['$WITH dpkg-buildpackage -T build -J97 | tail -1', 'parallel=97\n'],
      ['DEB_BUILD_OPTIONS=parallel=98 $WITH debian/rules build', 'parallel=98\n'],
    ],
  ),
)

test("with: cmake's hook reads none of the project's variables", needs('cmake'), () => {
  const project = (before: string, after: string) =>
    `cmake_minimum_required(VERSION 3.19)\n${before}\nproject(p C)\n${after}\nadd_executable(app ../main.c)\n`
  const files = {
    'after/CMakeLists.txt': project('', 'set(CMAKE_SOURCE_DIR ${PROJECT_SOURCE_DIR}/src)'),
    'before/CMakeLists.txt': project('set(CMAKE_SOURCE_DIR src)', ''),
    'cache/CMakeLists.txt': project(
      'foreach(name tidy own outer rule sources)\nset(${name} /none/clang-tidy CACHE FILEPATH "")\nendforeach()',
      '',
    ),
    'bracket/CMakeLists.txt': project('', 'add_subdirectory("a[" a)\nadd_subdirectory(b)'),
    'bracket/a[/CMakeLists.txt': '',
    'bracket/b/CMakeLists.txt': 'add_executable(other ../../main.c)\n',
  }
  const built = (name: string, target = 'app') =>
    `rm -rf out; $WITH cmake -S ${name} -B out >&2 && $WITH make -C out >&2 && out/${target} &&
    { [ -z "$WITH" ] || grep -q launchers/mesh-cc out/$(dirname ${target})/CMakeFiles/*.dir/build.make; }`
  return assertUnchanged(files, [
    [built('after'), '1\n'],
    [built('before'), '1\n'],
    [built('cache'), '1\n'],
    [built('bracket', 'b/other'), '1\n'],
  ])
})
