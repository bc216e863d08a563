/** The header scanner finds common forms of includes, and reports those that it cannot resolve. */
import assert from 'node:assert/strict'
import {
  mkdirSync,
  realpathSync,
  rmSync,
  statSync,
  symlinkSync,
  utimesSync,
  writeFileSync,
} from 'node:fs'
import { dirname, join, relative } from 'node:path'
import { test } from 'node:test'
import { systemClock } from '../../../../src/base/clock.ts'
import { parseCompileCommand } from '../../../../src/compile/cc/command/compile-command.ts'
import { FileIndex } from '../../../../src/compile/inputs/file-index.ts'
import { findInputs } from '../../../../src/compile/cc/inputs/find-inputs.ts'
import { directoryWith } from '../../../support/directory-with.ts'
import { probeToolchain } from '../../../../src/compile/cc/inputs/toolchain.ts'
import { findTracer } from '../../../../src/compile/trace/tracer.ts'
import { findProgram } from '../../../../src/io/fs/find-program.ts'
import { lacks } from '../../../support/needs.ts'

const BUILT_INS = { isClang: false, searchDirectories: [], forced: [], defines: [] }

function scan(index: FileIndex, cwd: string, options = '') {
  const command = parseCompileCommand(`gcc -c a.c ${options}`.trim().split(' '), cwd)
  assert(command !== undefined)
  const search = {
    command,
    sources: [command.source],
    builtIns: BUILT_INS,
    cwd,
    data: [],
    outputDirectories: [],
    reported: undefined,
  }
  const inputs = findInputs(index, search)
  const files = [...inputs.nodes].filter(({ kind }) => kind === 'file')
  return { ...inputs, files, names: files.map(({ path }) => relative(cwd, path)).toSorted() }
}

function project(texts: Readonly<Record<string, string>>) {
  const top = realpathSync(directoryWith({}))
  const write = (path: string, text: string): void => {
    mkdirSync(dirname(join(top, path)), { recursive: true })
    writeFileSync(join(top, path), text)
  }
  for (const [path, text] of Object.entries(texts)) write(path, text)
  return { top, write }
}

for (const [name, source, options = ''] of [
  ['a digraph', '%:include "b.h"'],
  ['a byte order mark', '\uFEFF#include "b.h"'],
  ['carriage returns alone', 'int a;\r#include "b.h"\r'],
  ['comments in the directive', '/* a\n */ # /* b\n */ include /**/ "b.h" // c'],
  ['a row of comments without a directive', `# ${'/**/ '.repeat(200)}\n#include "b.h"`],
  ['a line splice', '#inc\\\r\nlude \\\n"b.h"'],
  ['a comment opener in a string', '#define A "/*"\n#include "b.h"\n/* */'],
  ['a comment opener in a comment', '#define A // /*\n#include "b.h"\n/* */'],
  ['prose in a comment', '/* Only some\n#include\'s protect themselves. */\n#include "b.h"'],
  ['a dead branch', '#if 0\n#include "b.h"\n#endif'],
  ['#embed', '#embed "b.h" limit(1)'],
  ['#embed of a macro', '#define F "b.h"\n#embed F suffix(,0)'],
  ['a variadic wrapper', '#define HAS(a...) __has_include(a)\n#if HAS("b.h")\n#endif'],
  ['a chain of macros', '#define A B\n#define B "b.h"\n#include A'],
  ['a stringified argument', '#define S(x) #x\n#include S(b.h)'],
  ['a macro between angle brackets', '#define N b\n#define A <N.h>\n#include A', '-I.'],
  ['a name with a space', '#define A "a b.h"\n#define A "b.h"\n#include A'],
  ['a macro of the command line', '#include A', '-DA="b.h"'],
  ['a macro for the preprocessor', '#include A', '-Wp,-DA="b.h"'],
  ['__has_include', '#if defined(__has_include) && __has_include ( "b.h" )\n#endif'],
  ['wrappers of __has_include', '#define A(x) __has_include(x)\n#define B A\n#if B("b.h")\n#endif'],
  ['a test in a macro', '#define HAS_B __has_include(<b.h>)', '-I.'],
  ['.incbin', String.raw`asm(".incbin \"b.h\"");`],
  ['-imacros', '', '-imacros b.h'],
] as const)
  test(`cc inputs: the header scanner finds the included file (${name})`, () => {
    const place = project({ 'a.c': source, 'b.h': '', 'other.h': '' })
    const { names, isUnsure } = scan(new FileIndex(systemClock()), place.top, options)
    assert.deepEqual([names, isUnsure], [['a.c', 'b.h'], false])
  })

test('cc inputs: includes that need the preprocessor are flagged, not guessed', () => {
  const scanned = (source: string) => {
    const place = project({ 'a.c': source })
    return scan(new FileIndex(systemClock()), place.top)
  }
  for (const source of [
    '#define S(x) #x\n#include S(a  b.h)',
    '#define S(...) #__VA_ARGS__\n#include S(a,b.h)',
    '#define S(x) #x\n#define T(x) S(x)\n#include T(__GNUC__.h)',
    `#define D(x) x x\n#include ${'D('.repeat(30)}a${')'.repeat(30)}`,
    `#define P(x) x##x\n#define D(x) P(x)\n#include ${'D('.repeat(30)}a${')'.repeat(30)}`,
    '#include __FILE__',
    '??=include "b.h"',
    String.raw`asm(".incbin \"" NAME "\"");`,
  ])
    assert(scanned(source).isUnsure, source)
  assert(scanned('#define A(x) __has_include(#x)').hasComputedTest)
  assert.throws(() => scanned('#include "/proc/self/cmdline"'), /it reads \/proc\/self/)
})

test('cc inputs: a cached index detects edited and added headers', async () => {
  const place = project({ 'a.c': '#include <b.h>', 'one/x': '', 'two/b.h': 'int a;' })
  // Move the clock an hour ahead, so that no file is reread merely for being recent.
  const clock = systemClock()
  const index = new FileIndex({ ...clock, wallMs: () => clock.wallMs() + 3_600_000 })
  const look = async () => {
    await index.refresh()
    return scan(index, place.top, '-Ione -Itwo -Ithree')
  }
  const digest = (await look()).files.at(-1)?.digest
  const path = join(place.top, 'two/b.h')
  const { atime, mtime, ctimeMs } = statSync(path)
  while (statSync(path).ctimeMs === ctimeMs) {
    place.write('two/b.h', 'int b;')
    utimesSync(path, atime, mtime)
  }
  assert.notEqual((await look()).files.at(-1)?.digest, digest)
  place.write('one/b.h', '')
  place.write('three/b.h', '')
  assert.deepEqual((await look()).names, ['a.c', 'one/b.h', 'three/b.h', 'two/b.h'])
})

test('cc inputs: a reused index agrees with a fresh one after each change in the search path', async () => {
  const headers = [...Array.from({ length: 40 }, (_, at) => `h${at}.h`), 'sub/s.h']
  const place = project({
    'a.c': headers.map((name) => `#include <${name}>\n`).join(''),
    'one/other': '',
    ...Object.fromEntries(headers.map((name) => [`two/${name}`, ''])),
  })
  const used = new FileIndex(systemClock())
  const pathsIn = (index: FileIndex) =>
    [...scan(index, place.top, '-Ione -Itwo').nodes].map(({ path }) => path)
  const check = async (change: string) => {
    await used.refresh()
    assert.deepEqual(pathsIn(used), pathsIn(new FileIndex(systemClock())), change)
  }
  await check('none')
  for (const name of ['a.o', 'h1.h', 'h2.h.gch', 'sub/other', 'sub/s.h', 'ä', 'h3.h']) {
    place.write(`one/${name}`, '')
    await check(name)
    if (name === 'a.o')
      assert.equal(used.walk(used.root, `${place.top}/one`)?.node.absentVersion, 0)
  }
  rmSync(join(place.top, 'one'), { recursive: true })
  await check('a removed directory')
  place.write('one/h4.h', '')
  await check('a new directory')
})

test('cc inputs: a recently changed file is reread even if its stat data is unchanged', async () => {
  const place = project({ 'a.c': 'int a;' })
  const path = join(place.top, 'a.c')
  const index = new FileIndex({ ...systemClock(), wallMs: () => statSync(path).ctimeMs })
  const [node] = scan(index, place.top).files
  assert(node !== undefined)
  const { digest } = node
  place.write('a.c', 'int b;')
  // A coarse clock of the file system would have given both versions the same times.
  node.changedAtMs = statSync(path).ctimeMs
  node.modifiedAtMs = statSync(path).mtimeMs
  await index.refresh()
  assert.notEqual(scan(index, place.top).files[0]?.digest, digest)
})

for (const compiler of ['g++', 'clang'] as const)
  test(
    `cc inputs: the standard library of ${compiler} needs no preprocessor @tools`,
    { skip: lacks('g++', compiler) },
    async () => {
      const { top: cwd } = project({ 'a.cc': '#include <bits/stdc++.h>\n#include <unistd.h>\n' })
      const command = parseCompileCommand([compiler, '-c', 'a.cc'], cwd)
      assert(command !== undefined)
      const found = findProgram(compiler, { path: process.env['PATH'] ?? '', cwd })
      const builtIns = await probeToolchain({ cwd, env: process.env }, command, {
        found,
        tracer: await findTracer(cwd),
      })
      const search = {
        command,
        sources: [command.source],
        builtIns,
        cwd,
        data: [],
        outputDirectories: [],
        reported: undefined,
      }
      const { isUnsure, mentionsClock, nodes } = findInputs(new FileIndex(systemClock()), search)
      assert.deepEqual([isUnsure, mentionsClock, nodes.size > 300], [false, false, true])
    },
  )

test('cc inputs: a scan searches only for headers that earlier scans have not seen', async (t) => {
  const walksFor = async (count: number): Promise<number> => {
    const names = Array.from({ length: count }, (_, at) => `sub/h${at}.h`)
    const source = names.map((name) => `#include "${name}"\n`).join('')
    const place = project({
      'a.c': source,
      'one/new.h': '',
      ...Object.fromEntries(names.map((name) => [`two/${name}`, ''])),
    })
    const index = new FileIndex(systemClock())
    scan(index, place.top, '-Ione -Itwo')
    place.write('a.c', `${source}#include <new.h>\n`)
    place.write('a.o', '')
    await index.refresh()
    const walk = t.mock.method(index, 'walk')
    assert.equal(scan(index, place.top, '-Ione -Itwo').files.length, count + 2)
    return walk.mock.callCount()
  }
  assert.equal(await walksFor(200), await walksFor(20))
})

test('cc inputs: a reused index follows a header or directory that becomes something else', async () => {
  const place = project({
    'a.c': '#include <x/h>\n#include <x>\n',
    'p/h': '',
    'q/h': '',
    'one/other': '',
  })
  const used = new FileIndex({ ...systemClock(), wallMs: () => Date.now() + 3_600_000 })
  const x = join(place.top, 'one/x')
  for (const [create, expected] of [
    [() => place.write('one/x', ''), ['one/x']],
    [() => place.write('one/x/h', ''), ['one/x/h']],
    [() => symlinkSync('../p', x), ['p/h']],
    [() => symlinkSync('./../q', x), ['q/h']],
    [() => undefined, []],
  ] as const) {
    rmSync(x, { recursive: true, force: true })
    create()
    await used.refresh()
    assert.deepEqual(scan(used, place.top, '-Ione').names, ['a.c', ...expected])
  }
})
