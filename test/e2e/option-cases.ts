/** Compiler options that read or write further files, and a check that mesh distributes and caches them correctly. */
import assert from 'node:assert/strict'
import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { sha256 } from '../../src/wire/core/digest.ts'
import { NEWER_COMPILERS } from '../support/needs.ts'
import { OPTION_LINES } from '../support/option-lines.ts'
import { lastBuild, projectDirectory, succeeds, type Place } from './compiles.ts'

export const COMPILERS = {
  gcc: 'gcc',
  clang: 'clang',
  'newer gcc': `${NEWER_COMPILERS}/bin/gcc`,
  'newer clang': `${NEWER_COMPILERS}/bin/clang`,
}

export interface OptionCase {
  readonly name: string
  /** Matches the names in COMPILERS to which the case applies. */
  readonly only?: RegExp
  /** The compiler with which `.ci/release compilers` runs the case. */
  readonly quick?: keyof typeof COMPILERS
  /** Bash commands, in a directory with `a.c`. `$CC` is the compiler, and `$WRAP` is `mesh cc` or empty. */
  readonly setup?: string
  readonly command: string
  /** Changes an input so that the result changes. */
  readonly change?: string
  /** Whether the compile is cached but not distributed. */
  readonly isLocal?: boolean
}

const SOURCE = `#include <stddef.h>
#ifndef N
#define N 1
#endif
volatile int sum;
const char *text = "é";
static int step(int a) { return a > 1 ? sum / a : N; }
int main(int count, char **words) { for (int at = 0; at < 999; at++) sum += step(count); return !words; }
`
const compile = (options: string): string => `$WRAP $CC ${options} -c a.c`
const simple = (options: string, only = /./): OptionCase => ({
  name: options,
  only,
  command: compile(options),
})
const header = (value: number, path = 'n.h'): string =>
  `printf '#pragma once\\n#include <stdio.h>\\n#define N ${value}\\n' > ${path}`
const specs = (value: number): string => `printf '*cpp:\\n+ -DN=${value}\\n' > inner.specs`
const HEADERS = `${header(2)}; echo '#include "n.h"' > p.h; echo '/* empty */' > p.c; touch -d 2001-01-01 n.h`
const gccProfile = (option: string, use: string): OptionCase => ({
  name: use,
  only: /gcc/,
  setup: `$CC -O2 ${option} -c a.c; $CC ${option} a.o -o run; rm a.o; ./run`,
  command: compile(`-O2 -Werror ${use}`),
  change: './run 1 2; ./run 1 2',
})
const clangProfile = (count: number): string =>
  `printf 'f\\n0\\n1\\n${count}\\n' > counts; llvm-profdata merge counts -o p/default.profdata`
/** A plug-in for gcc that prints the file that its first argument names. */
const GCC_PLUGIN = `gcc -shared -fPIC -xc - -o show.so <<'END'
#include <stdio.h>
int plugin_is_GPL_compatible;
struct plugin { char *name, *path; int count; struct { char *key, *value; } *arguments; };
int plugin_init(struct plugin *self) { fputc(fgetc(fopen(self->arguments->value, "r")), stderr); return 0; }
END
echo 1 > data`
const clangPlugin = (text: string): string =>
  `echo '__attribute__((constructor)) void f(void) { write(2, "${text}", 1); }' | gcc -include unistd.h -shared -fPIC -xc - -o show.so`
const MODULES = '-std=c++23 -x c++ -fmodules-ts -fdeps-format=p1689r5 -MD'
const isX64 = process.arch === 'x64'

export const OPTION_CASES: readonly OptionCase[] = [
  ...OPTION_LINES.map(({ name, compiler, setup, options }): OptionCase => ({
    name: `the options of ${name}`,
    only: name === 'Chromium' ? /newer clang/ : new RegExp(compiler),
    quick: compiler === 'gcc' ? 'gcc' : 'newer clang',
    setup,
    command: compile(`${options} -x c++`),
  })),
  simple(
    '-nostdlib -nostartfiles -no-canonical-prefixes -Wa,--fatal-warnings -Xassembler --noexecstack',
  ),
  {
    ...simple('-fopenmp -fsanitize=address -fstack-usage --coverage -frandom-seed=1'),
    quick: 'gcc',
  },
  simple(
    '-O2 --rtlib=compiler-rt -Rpass=inline -fms-compatibility -fdiagnostics-absolute-paths',
    /clang/,
  ),
  simple(
    '-g -Xclang -fdebug-compilation-dir -Xclang . --serialize-diagnostics d.dia -emit-llvm',
    /clang/,
  ),
  simple('-g -ffile-compilation-dir=/proc/self/cwd', /clang/),
  simple('-x objective-c', /clang/),
  simple('-Wa,-adhln=list -aux-info protos -fcallgraph-info', /gcc/),
  // The gcc of conda-forge is built without iconv.
  simple('-fexec-charset=GB18030', /^gcc/),
  { ...simple('-O3 -g -march=native'), isLocal: !isX64 },
  ...(isX64
    ? [
        simple('-O3 -g -mno-avx2 -march=native -mtune=native -flto -frandom-seed=1'),
        simple('-g -mtune=native'),
      ]
    : []),
  { ...simple('-g -march=native -grecord-command-line', /clang/), isLocal: true },
  { name: '-S', quick: 'gcc', command: '$WRAP $CC -g -S -MD a.c' },
  {
    name: '-fsyntax-only',
    command: '$WRAP $CC -fsyntax-only a.c',
    change: `echo '#warning new' >> a.c`,
  },
  { name: 'a preprocessed source', setup: '$CC -E a.c -o b.i', command: '$WRAP $CC -g -c b.i' },
  {
    name: 'assembler with its own search path',
    setup: `mkdir i; echo .long 1 > i/n.s; echo '.include "n.s"' > b.s`,
    command: '$WRAP $CC -g -Wa,-Ii -c b.s',
    change: 'echo .long 2 > i/n.s',
  },
  {
    name: 'specs that include others',
    only: /gcc/,
    quick: 'gcc',
    setup: `${specs(2)}; echo "%include <$PWD/inner.specs>" > outer.specs`,
    command: compile('--specs=outer.specs'),
    change: specs(3),
  },
  {
    name: 'a configuration file that includes another',
    only: /clang/,
    setup: 'echo @inner > outer.cfg; echo -DN=2 > inner',
    command: compile('--config ./outer.cfg'),
    change: 'echo -DN=3 > inner',
  },
  {
    name: '-B',
    only: /gcc/,
    quick: 'gcc',
    setup: `mkdir b late; ln -s $(command -v $($CC -print-prog-name=as)) b/as; ${header(2, 'late/n.h')}`,
    command: compile('-Bb -idirafter late -include n.h'),
    change: `mkdir b/include; ${header(3, 'b/include/n.h')}`,
  },
  {
    name: 'COMPILER_PATH',
    setup: 'mkdir b; ln -s $(command -v $($CC -print-prog-name=as)) b/as',
    command: `COMPILER_PATH=$PWD/b ${compile('')}`,
  },
  {
    name: '-iwithprefix',
    setup: `mkdir -p p/i; ${header(2, 'p/i/n.h')}`,
    command: compile('-iprefix p/ -iwithprefix i --include=n.h'),
    change: header(3, 'p/i/n.h'),
  },
  {
    name: 'a compiler and a sysroot by relative paths',
    setup: `mkdir -p out/x root/own; echo '#define N 2' > root/own/n.h`,
    command:
      'cd out/x; $WRAP $(realpath -s --relative-to . $(command -v $CC)) --sysroot=../../root -I=/own -include n.h -c ../../a.c',
    change: `echo '#define N 3' > root/own/n.h`,
  },
  {
    name: 'a plug-in that reads a file',
    only: /gcc/,
    quick: 'gcc',
    setup: GCC_PLUGIN,
    command: compile('-iplugindir=. -fplugin=show -fplugin-arg-show-file=data'),
    change: 'echo 2 > data',
  },
  {
    name: 'a plug-in that a spec loads conditionally',
    only: /gcc/,
    setup: `${GCC_PLUGIN}; printf '*cc1_options:\\n+ %%{O2:-fplugin=./show.so -fplugin-arg-show-file=a.c}\\n' > own`,
    command: compile('-O2 -specs=own'),
    change: GCC_PLUGIN.replace('fgetc', '1 + fgetc'),
  },
  {
    name: 'a plug-in of -Xclang -load',
    only: /clang/,
    setup: clangPlugin('1'),
    command: compile('-Xclang -load -Xclang ./show.so -Xclang -plugin-arg-show -Xclang -strict'),
    change: clangPlugin('2'),
  },
  {
    name: 'an ignore list',
    only: /clang/,
    setup: 'echo fun:main > list',
    command: compile('-fsanitize=undefined -fsanitize-ignorelist=list'),
    change: 'echo fun:step > list',
  },
  gccProfile('-fprofile-generate', '-fprofile-use'),
  { ...gccProfile('-fprofile-generate=p', '-fprofile-use=p'), quick: 'gcc' },
  {
    name: 'a directory with default.profdata',
    only: /clang/,
    setup: `mkdir p; echo 'void f(void) {}' > a.c; ${clangProfile(5)}`,
    command: compile('-O2 -emit-llvm -fprofile-use=p'),
    change: clangProfile(7),
  },
  { name: 'a header without -c', only: /gcc|^clang/, setup: HEADERS, command: '$WRAP $CC p.h' },
  {
    name: 'making and using a .gch',
    only: /gcc/,
    quick: 'gcc',
    setup: HEADERS,
    command: `$WRAP $CC -g -Winvalid-pch -x c-header -include p.h -MD -o p.h.gch -c p.c; ${compile('-g -H -Winvalid-pch -MD -include p.h')}`,
    change: header(3),
  },
  {
    name: 'making and using a .pch, as cmake does',
    only: /clang/,
    quick: 'newer clang',
    setup: HEADERS,
    command: `$WRAP $CC -g -Xclang -emit-pch -Xclang -include -Xclang $PWD/p.h -x c-header -MD -o p.pch -c p.c
      ${compile('-g -MD -Xclang -include-pch -Xclang $PWD/p.pch -Xclang -include -Xclang $PWD/p.h')}`,
    change: 'touch -d 2002-01-01 n.h',
  },
  {
    name: 'a precompiled header that the compiler finds itself',
    quick: 'clang',
    setup: HEADERS,
    command: `$WRAP $CC -march=native -c p.h -o p.h.gch; ${compile('-march=native -include p.h')}`,
    change: header(3),
    isLocal: !isX64,
  },
  {
    name: 'a .pch without times, whose header is touched',
    only: /clang/,
    setup: HEADERS,
    command: `touch -d @$RANDOM n.h; $WRAP $CC -Xclang -fno-pch-timestamp -c p.h -o p.pch; ${compile('-include-pch p.pch')}`,
  },
  {
    name: 'an outdated .pch',
    only: /clang/,
    setup: `${HEADERS}; $CC -c p.h -o p.pch`,
    command: `${compile('-include-pch p.pch')} || echo refused`,
    change: 'touch n.h',
  },
  {
    name: "cmake's scan for modules",
    only: /newer gcc/,
    quick: 'newer gcc',
    setup: `${header(2)}; printf '#include <utility>\\n#define S(x) #x\\n#include S(n.h)\\nint n = N;' > a.c; echo '$root .' > map`,
    command: `$WRAP $CC ${MODULES} -E a.c -MT a.o.ddi -MF a.o.ddi.d -fdeps-file=a.o.ddi -fdeps-target=a.o -o a.o.ddi.i
      ${compile(`${MODULES} -g3 -fmodule-mapper=map -MF a.o.d -o a.o`)}`,
    change: header(3),
  },
]

const filesIn = (directory: string): string[] =>
  readdirSync(directory, { recursive: true, withFileTypes: true })
    .filter((entry) => entry.isFile())
    .map((entry) => join(entry.parentPath, entry.name))

/** Sets a case up. `run` returns what the command prints and the digests of its outputs, which it then removes. */
export async function openCase(desk: Place, one: OptionCase, CC: string) {
  const top = projectDirectory()
  const cwd = join(top.path, 'case')
  mkdirSync(cwd)
  writeFileSync(join(cwd, 'a.c'), SOURCE)
  const bash = (command = '', env = {}) =>
    succeeds(desk, `set -e; cd ${cwd}; ${command}`, { CC, ...env })
  await bash(one.setup)
  const run = async (env: Readonly<Record<string, string>> = {}) => {
    const inputs = filesIn(cwd)
    const said = await bash(one.command, env)
    const outputs = filesIn(cwd).filter((path) => !inputs.includes(path))
    // Two runs of gcc never write the same precompiled header.
    const digests = outputs.map((path) => [
      path,
      CC.endsWith('gcc') && path.endsWith('.gch') ? '' : sha256(readFileSync(path)),
    ])
    for (const path of outputs) rmSync(path)
    return { ...said, ...Object.fromEntries(digests) }
  }
  return { ...top, bash, run, count: one.command.split('$WRAP').length - 1 }
}

/** Compares a miss, a hit and a changed input with the compiler alone, both on the mesh and with local compiles. */
export async function checkCase(desk: Place, one: OptionCase, CC: string): Promise<void> {
  using project = await openCase(desk, one, CC)
  const modes = ['0', '1'].map((MESH_CC_LOCAL) => ({
    WRAP: 'mesh cc',
    MESH_CC_LOCAL,
    MESH_CC_CACHE: join(desk.directory, `cache-${sha256(project.path).slice(-8)}-${MESH_CC_LOCAL}`),
  }))
  const alone = await project.run()
  for (const env of modes) {
    for (const run of ['miss', 'hit']) assert.deepEqual(await project.run(env), alone, run)
    const build = await lastBuild(desk, env)
    const { local, remote, remoteHit, localHit } = build.counts
    const first = env.MESH_CC_LOCAL === '1' || one.isLocal === true ? local : remote + remoteHit
    assert.deepEqual([first, localHit], [project.count, project.count], JSON.stringify(build))
  }
  if (one.change === undefined) return
  await project.bash(one.change)
  const changed = await project.run()
  assert.notDeepEqual(changed, alone)
  for (const env of modes) assert.deepEqual(await project.run(env), changed)
}
