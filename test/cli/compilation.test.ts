/** Which commands of a compiler the mesh can do, and how they are divided. */
import assert from 'node:assert/strict'
import { dirname } from 'node:path'
import { test } from 'node:test'
import { compilationOf, placesOf } from '../../src/cli/compile/compilation.ts'
import { isMadeBy, nameInImage } from '../../src/cli/compile/compiler-name.ts'
import { isStrict, tellsAll } from '../../src/cli/compile/warnings.ts'
import { Workplace } from './mesh-process.ts'

const divide = (line: string, cwd = '/src') => compilationOf(line.split(' '), cwd)

test('compilation: the preprocessor gets what finds headers, the compiler the rest', () => {
  assert.deepEqual(
    divide('gcc -O2 -g -Iinc -I more -DX=1 -include config.h -Wall -c src/a.c -o out/a.o'),
    {
      preprocess: 'gcc -O2 -g -Wall -Iinc -I more -DX=1 -include config.h -E src/a.c'.split(' '),
      compile: 'gcc -O2 -g -Wall -x cpp-output -c'.split(' '),
      reading: 'gcc -O2 -g -Wall -Iinc -I more -DX=1 -include config.h src/a.c'.split(' '),
      source: 'src/a.c',
      forced: ['config.h'],
      object: 'out/a.o',
    },
  )
})

test('compilation: options with two dashes that are no second names', () => {
  const line = 'gcc --param max-inline-insns-auto=9 --param=x=1 --sysroot=/s --std=c99 -c a.c'
  assert.equal(
    divide(line)?.compile.join(' '),
    'gcc --param max-inline-insns-auto=9 --param=x=1 --std=c99 -x cpp-output -c',
  )
})

test('compilation: a precompiled header is replaced by the header that is told beside it', () => {
  const precompiled = '-Xclang -include-pch -Xclang a.pch'
  assert.equal(
    divide(`clang ${precompiled} -Xclang -include -Xclang a.h -O2 -c a.c`)?.preprocess.join(' '),
    'clang -O2 -Xclang -include -Xclang a.h -E a.c',
  )
  assert.equal(
    divide('clang -includea.h -c a.c')?.preprocess.join(' '),
    'clang -Xclang -include -Xclang a.h -E a.c',
  )
  assert.equal(divide(`clang ${precompiled} -O2 -c a.c`), undefined)
})

test('compilation: the language goes by the source, and by the compiler', () => {
  const languageOf = (line: string) => divide(line)?.compile.at(-2)
  assert.equal(languageOf('cc -c a.c'), 'cpp-output')
  assert.equal(languageOf('gcc -c a.cpp'), 'c++-cpp-output')
  assert.equal(languageOf('/usr/bin/x86_64-linux-gnu-g++-12 -c a.c'), 'c++-cpp-output')
  assert.equal(languageOf('clang-14 -c a.cc'), 'c++-cpp-output')
  assert.equal(languageOf('gcc -x c++ -c a.c'), 'c++-cpp-output')
  assert.equal(languageOf('g++ -xc -c a.inc'), 'cpp-output')
  assert.equal(divide('gcc -x c -c a.inc')?.preprocess.join(' '), 'gcc -x c -E a.inc')
})

test('compilation: files with dependencies are written as if the compiler had run in one piece', () => {
  const namesOf = (line: string) => divide(line)?.preprocess.slice(1, -2).join(' ')
  assert.equal(namesOf('gcc -MMD -c src/a.c -o out/a.o'), '-MMD -MF out/a.d -MQ out/a.o')
  assert.equal(namesOf('gcc -MD -c src/a.c'), '-MD -MF a.d -MQ a.o')
  assert.equal(namesOf('gcc -MD -MT x -MF y -c a.c'), '-MD -MT x -MF y')
  assert.equal(namesOf('gcc -MMD -MFy -MTx -c a.c'), '-MMD -MFy -MTx')
  assert.equal(namesOf('gcc -Wp,-MMD,.a.d -c a.c'), '-Wp,-MMD,.a.d')
  assert.equal(namesOf('clang -Wp,-MMD,.a.d -c a.c'), '-Wp,-MMD,.a.d -MQ a.o')
  assert.equal(namesOf('clang -Wp,-MD,.a.d -MT x -c a.c'), '-Wp,-MD,.a.d -MT x')
})

test('compilation: how messages look is no matter of the mesh', () => {
  const divided = divide('gcc -fdiagnostics-color=always -fmessage-length=0 -O1 -c a.c')
  assert.equal(divided?.compile.join(' '), 'gcc -O1 -x cpp-output -c')
  assert.equal(
    divided?.reading.join(' '),
    'gcc -O1 -fdiagnostics-color=always -fmessage-length=0 a.c',
  )
})

test('compilation: clang has to be told the directory for debug information', () => {
  const placesFor = (line: string, compiler: string) => {
    const compilation = divide(line)
    assert(compilation !== undefined)
    return placesOf(compilation, { compiler, cwd: '/src' })
  }
  const clang = 'Debian clang version 14.0.6'
  assert.deepEqual(placesFor('cc -g -c a.c', clang), ['-fdebug-compilation-dir=/src'])
  assert.deepEqual(placesFor('cc -g0 -c a.c', clang), [])
  assert.deepEqual(placesFor('cc -c a.c', clang), [])
  assert.deepEqual(placesFor('cc -g -c a.c', '(Debian 12.2.0-14) 12.2.0'), [])
})

test('compilation: warnings are all told when each reason is there as often', () => {
  const unused = "a.c:1:2: warning: unused variable 'a' [-Wunused-variable]\n"
  const nameless = 'a.c:3:4: warning: excess elements in array initializer\n'
  const coloured = 'a.c:1:2: \x1b[35mWarnung: \x1b[mx [\x1b[35m-Wunused-variable\x1b[m]\n'
  assert.equal(tellsAll(unused + nameless, nameless + unused), true)
  assert.equal(tellsAll(coloured, unused), true)
  assert.equal(tellsAll(coloured, unused + unused), false)
  assert.equal(tellsAll(unused, nameless), false)
  assert.equal(tellsAll('', 'a.c:1:2: note: parameter passing changed in GCC 7.1\n'), false)
  const falls =
    'a.c:1:2: warning: may fall through [-Wimplicit-fallthrough=]\na.c:2:1: note: here\n'
  assert.equal(tellsAll('', falls), true)
  assert.equal(tellsAll('', falls + unused), false)
})

test('compilation: a source is read here too where a warning would fail it', () => {
  for (const [options, expected] of [
    ['-Wall', false],
    ['-Werror', true],
    ['-Werror -Wno-error', false],
    ['-Werror=int-conversion', true],
    ['-Werror=format-security', false],
    ['-pedantic-errors', true],
  ] as const) {
    const compilation = divide(`gcc -c a.c ${options}`)
    assert.equal(compilation && isStrict(compilation), expected, options)
  }
})

test('compilation: whatever else a compiler does it does here', () => {
  for (const line of [
    'gcc a.o b.o -o program',
    'gcc a.c -o program',
    'gcc -c a.c -Wa,--MD,a.d',
    'gcc -c a.c -Wa,--noexecstack,-al=a.lst',
    'gcc -c a.c -Xassembler -al=a.lst',
    'gcc -c a.c b.c',
    'gcc -E a.c',
    'gcc -M -c a.c',
    'gcc -S a.c',
    'gcc -c a.S',
    'gcc -c -x c -',
    'gcc -c -x c++-header a.h',
    'gcc -c a.c -x c++',
    'gcc -c a.c -o /dev/null',
    'gcc -c @arguments',
    'gcc -march=native -c a.c',
    'gcc --coverage -c a.c',
    'gcc -fprofile-use -c a.c',
    'gcc -gsplit-dwarf -c a.c',
    'gcc -save-temps -c a.c',
    'gcc -MD -MF - -c a.c',
    'gcc -MD -MF/dev/stdout -c a.c',
    'gcc -C -c a.c',
    'gcc -P -c a.c',
    'gcc -frecord-gcc-switches -c a.c',
    'gcc -c a.c --output=b.o',
    'gcc -c a.c --include-directory inc',
    'gcc -H -c a.c',
    'clang -emit-llvm -c a.c',
    'clang -grecord-command-line -c a.c',
    'gcc --version',
    'gcc -c conftest.c',
    'gcc -c /src/out/CMakeFiles/CMakeTmp/testCCompiler.c',
    'rustc -c a.c',
    'gcc',
  ])
    assert.equal(divide(line), undefined, line)
  assert.equal(divide('gcc -c a.c', '/src/out/CMakeFiles/CMakeScratch/TryCompile-x'), undefined)
})

test('compilation: an object tells which compiler made it', () => {
  const object = Buffer.from('\x7fELF…\0GCC: (Debian 12.2.0-14+deb12u1) 12.2.0\0…')
  assert.equal(isMadeBy(object, '(Debian 12.2.0-14+deb12u1) 12.2.0'), true)
  assert.equal(isMadeBy(object, '(Debian 13.1.0-1) 13.1.0'), false)
  assert.equal(isMadeBy(object, 'Debian clang version 14.0.6'), false)
  assert.equal(isMadeBy(Buffer.from('\x7fELF without a word'), '(Debian 13.1.0-1) 13.1.0'), true)
})

test('compilation: an image has a compiler by its path where builds do not look for it', () => {
  using place = new Workplace({})
  const path = place.write('bin/arm-gcc', '', 0o755)
  const context = { cwd: place.directory, env: { PATH: `${dirname(path)}:/usr/bin:/bin` } }
  assert.equal(nameInImage('arm-gcc', context), path)
  assert.equal(nameInImage('bin/arm-gcc', context), path)
  assert.equal(nameInImage('sh', context), 'sh')
})
