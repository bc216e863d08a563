/**
 * Commands for which preprocessing here and compiling there is not what the compiler does. Behind `mesh cc` each leaves
 * the files that the compiler alone leaves, byte for byte; where it was compiled does not matter.
 */
import assert from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { globSync, mkdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { sha256 } from '../../src/wire/digest.ts'
import { lacks } from '../support/needs.ts'
import { MESH } from '../support/programs.ts'
import { openMesh, type Desk } from './meshes.ts'

type Compiler = 'gcc' | 'clang'

interface Case {
  readonly name: string
  /** Both where absent. */
  readonly only?: Compiler
  /** The text of `a.c`. */
  readonly source: string
  /** For bash. `$WRAP` is `mesh cc` or nothing, and `$CC` the compiler. */
  readonly command: string
}

const PLAIN = 'int twice(int a) { return 2 * a; }'
const ENUM = 'enum e { A }; int size = sizeof(enum e);'
const PARALLEL = 'void f(void);\nvoid g(void) {\n#pragma omp parallel\nf();\n}'
const IF_X = '#ifdef X\nint with_x;\n#else\nint without_x;\n#endif'
const ifDefined = (macro: string): string => IF_X.replace('X', macro)
const compile = (options = ''): string => `$WRAP $CC ${options} -c a.c`

/** Makes `bin/$CC`, a compiled program that adds an option and runs the real compiler. */
const WRAPPER = `mkdir bin; gcc -x c -DREAL="\\"$(command -v $CC)\\"" -o bin/$CC - <<'END'
#include <unistd.h>
int main(int count, char **words) {
  char *all[count + 2];
  all[0] = REAL; all[1] = "-fshort-enums";
  for (int at = 1; at <= count; at++) all[at + 1] = words[at];
  return execv(all[0], all);
}
END
`
/** Makes `bin/as`, which defines a symbol in each object. */
const ASSEMBLER = `mkdir bin; printf '#!/bin/sh\\nexec %s --defsym own=1 "$@"\\n' $(command -v as) > bin/as; chmod +x bin/as; `

const CASES: readonly Case[] = [
  {
    name: 'an ordinary source',
    source: `#include <stdio.h>\n${PLAIN}`,
    command: compile('-O2 -MMD'),
  },
  {
    name: 'a macro in #pragma pack',
    source:
      '#define N 1\n#pragma pack(push, N)\nstruct s { char c; int i; };\nint size = sizeof(struct s);',
    command: compile('-w'),
  },
  ...(process.arch === 'x64'
    ? [
        {
          name: 'the macros of #pragma GCC target',
          only: 'gcc',
          source: `#pragma GCC target("avx2")\n${ifDefined('__AVX2__')}`,
          command: compile(),
        } as const,
      ]
    : []),
  {
    name: 'the macros of #pragma GCC optimize',
    only: 'gcc',
    source: `#pragma GCC optimize("fast-math")\n${ifDefined('__FAST_MATH__')}`,
    command: compile(),
  },
  {
    name: '-fdirectives-only',
    only: 'gcc',
    source: PARALLEL,
    command: compile('-fopenmp -fdirectives-only'),
  },
  {
    name: '__builtin_FILE',
    only: 'clang',
    source: 'const char *f(void) { return __builtin_FILE(); }',
    command: '$WRAP $CC -ffile-prefix-map=$PWD=. -c $PWD/a.c',
  },
  {
    name: '__builtin_COLUMN behind a macro',
    only: 'clang',
    source: '#define LONGER_THAN_ITS_VALUE 0\nint at = LONGER_THAN_ITS_VALUE + __builtin_COLUMN();',
    command: compile(),
  },

  {
    name: 'a compiled wrapper, by its path',
    source: ENUM,
    command: `${WRAPPER}$WRAP bin/$CC -c a.c`,
  },
  {
    name: 'a compiled wrapper, on PATH',
    only: 'gcc',
    source: ENUM,
    command: `${WRAPPER}PATH=$PWD/bin:$PATH ${compile()}`,
  },
  {
    name: 'a cc that is another compiler',
    only: 'clang',
    source: PLAIN,
    command:
      'mkdir bin; ln -s $(command -v $CC) bin/cc; PATH=$PWD/bin:$PATH $WRAP cc -fno-ident -c a.c',
  },
  {
    name: 'CCC_OVERRIDE_OPTIONS',
    only: 'clang',
    source: ENUM,
    command: `CCC_OVERRIDE_OPTIONS='# +-fshort-enums' ${compile()}`,
  },
  {
    name: 'another assembler on PATH',
    only: 'gcc',
    source: PLAIN,
    command: `${ASSEMBLER}PATH=$PWD/bin:$PATH ${compile()}`,
  },
  {
    name: 'another assembler in COMPILER_PATH',
    only: 'gcc',
    source: PLAIN,
    command: `${ASSEMBLER}COMPILER_PATH=$PWD/bin ${compile()}`,
  },

  {
    name: 'a source on stdin',
    source: PLAIN,
    command: '$WRAP $CC -x c -c /dev/stdin -o a.o < a.c',
  },
  {
    name: 'a link to stdin',
    only: 'gcc',
    source: PLAIN,
    command: 'ln -s /dev/stdin b.c; $WRAP $CC -c b.c < a.c; rm b.c',
  },
  {
    name: 'a source on another descriptor',
    source: PLAIN,
    command: '$WRAP $CC -x c -c <(cat a.c) -o a.o',
  },
  {
    name: 'a source in a named pipe',
    source: PLAIN,
    command: 'mkfifo b.c; cat a.c > b.c & $WRAP $CC -c b.c',
  },
  {
    name: 'a header on stdin, by an option',
    source: IF_X,
    command: `echo '#define X' | ${compile('-include /dev/stdin')}`,
  },
  {
    name: 'a header on stdin, by the source',
    source: `#include "/dev/stdin"\n${IF_X}`,
    command: `echo '#define X' | ${compile()}`,
  },

  {
    name: '-Xpreprocessor -fopenmp',
    source: PARALLEL,
    command: compile('-Xpreprocessor -fopenmp'),
  },
  { name: '-Wp,-fopenmp', source: PARALLEL, command: compile('-Wp,-fopenmp') },
  {
    name: '-Wp with a macro and another option',
    only: 'gcc',
    source: 'int f(char c) { return c; }',
    command: compile('-Wp,-DX,-funsigned-char'),
  },

  // Without a seed gcc puts the time into both files.
  { name: '-coverage', source: PLAIN, command: compile('-coverage -frandom-seed=1') },
  {
    name: '-gsplit-dwarf=split',
    only: 'clang',
    source: PLAIN,
    command: compile('-g -gsplit-dwarf=split'),
  },
  {
    name: '-foptimization-record-file',
    only: 'clang',
    source: PLAIN,
    command: compile('-O2 -foptimization-record-file=r.yaml'),
  },
]

/** Scripts try compilers with small sources, and those are treated in a way of their own. */
const LONG = `/* ${'a'.repeat(1024)} */\n`

/** The digests of the files that the command leaves. It runs in the same directory each time, which objects may name. */
async function leftBy(
  desk: Desk,
  { source, command }: Case,
  env: { CC: Compiler; WRAP: string },
): Promise<Record<string, string>> {
  const cwd = join(desk.directory, 'case')
  rmSync(cwd, { recursive: true, force: true })
  mkdirSync(cwd)
  writeFileSync(join(cwd, 'a.c'), `${source}\n${LONG}`)
  await new Promise((resolve, reject) => {
    const options = { cwd, env: { ...desk.env, ...env }, timeout: 60_000 }
    execFile('bash', ['-e', '-c', command], options, (error) =>
      error === null ? resolve(undefined) : reject(error),
    )
  })
  const files = globSync('*', { cwd }).filter((name) => statSync(join(cwd, name)).isFile())
  assert(files.some((name) => name.endsWith('.o')))
  return Object.fromEntries(files.map((name) => [name, sha256(readFileSync(join(cwd, name)))]))
}

for (const CC of ['gcc', 'clang'] as const)
  test(
    `cc: ${CC} leaves the same files as without the mesh`,
    { skip: lacks('bash', 'gcc', CC), timeout: 300_000 },
    async (t) => {
      await using mesh = await openMesh(t)
      const desk = mesh.desk(await mesh.start({ name: 'one', role: 'root,worker,store' }))
      await desk.untilReady('one')
      for (const one of CASES.filter(({ only = CC }) => only === CC))
        await t.test(`cc: ${CC}, ${one.name}`, async () => {
          const alone = await leftBy(desk, one, { CC, WRAP: '' })
          assert.deepEqual(await leftBy(desk, one, { CC, WRAP: `${MESH} cc` }), alone)
        })
      // Compiling everything here would pass all of the above.
      assert((await desk.jobs()).some(({ state }) => state === 'done'))
    },
  )
