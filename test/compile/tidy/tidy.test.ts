/** The parts of a check that need no clang-tidy: its command line, its database, its output and its advice. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { systemClock } from '../../../src/base/clock.ts'
import { FileIndex } from '../../../src/compile/inputs/file-index.ts'
import { bypassAdviceOf } from '../../../src/compile/tidy/bypass.ts'
import { parseTidyCommand } from '../../../src/compile/tidy/command.ts'
import { CompilationDatabases } from '../../../src/compile/tidy/database.ts'
import { inPrintedOrder } from '../../../src/compile/tidy/findings.ts'
import { takesTidyJobs } from '../../../src/compile/tools/tidy-programs.ts'
import { directoryWith } from '../../support/directory-with.ts'

const parse = (line: string) => parseTidyCommand(`clang-tidy-14 ${line}`.split(' '))

test('clang-tidy: options take one dash or two, and a joined or separate value', () => {
  const command = parse('-p out --checks -* a.cc -export-fixes f -extra-arg=-DA -quiet -- -p x')
  assert.deepEqual(
    [command?.sources, command?.buildPath, command?.fixesFile, command?.compileWords],
    [['a.cc'], 'out', 'f', ['-p', 'x']],
  )
  assert.equal(command?.settings.join(' '), '--checks -* -quiet')
  assert.equal(command?.words.join(' '), '-p out --checks -* a.cc -extra-arg=-DA -quiet -- -p x')
  assert.equal(command?.uncachedReason, undefined)
})

test('clang-tidy: queries are no checks, and unknown input or output stays local', () => {
  for (const line of ['--version', '-list-checks a.cc', '--dump-config a.cc', '-p out'])
    assert.equal(parse(line), undefined, line)
  for (const word of ['--fix-errors', '-load=x.so', '@words', '--export-fixes=-', '--checks'])
    assert.equal(parse(`a.cc ${word}`)?.uncachedReason?.text, `it has the option ${word}`)
  assert.equal(parse('-p a -p b a.cc')?.uncachedReason?.text, 'it has the option -p')
})

test('clang-tidy: a database is read as LLVM reads it', () => {
  const wordsOf = (entry: object, other: object = {}) => {
    const directory = directoryWith({ 'a.c': '' })
    const entries = [entry, { file: 'b.c', command: 'cc', ...other }]
    const build = directoryWith({
      'compile_commands.json': JSON.stringify(
        entries.map((one) => ({ directory, file: 'a.c', ...one })),
      ),
    })
    const facts = { get: () => undefined, set: () => undefined }
    const databases = new CompilationDatabases(new FileIndex(systemClock()))
    const command = parse(`-p ${build} a.c`) ?? assert.fail()
    return databases.unitsOf(command, directory, facts).units.map(({ words }) => words)
  }
  assert.deepEqual(wordsOf({ command: String.raw`cc  -DA=\"a\ b\" '-DB=\n' "-DC=\"" a.c` }), [
    ['cc', '-DA="a b"', String.raw`-DB=\n`, '-DC="', 'a.c'],
  ])
  assert.deepEqual(wordsOf({ command: 'x', arguments: ['cc', 'a b'] }), [['cc', 'a b']])
  assert.deepEqual(wordsOf({ arguments: ['cc a.c'] }), [['cc', 'a.c']])
  assert.throws(() => wordsOf({ command: 'cc "a.c' }), /an open quote/)
  assert.throws(() => wordsOf({ command: 'cc' }, { note: '' }), /no plain compilation database/)
  assert.throws(() => wordsOf({ command: 'cc', file: 'c.c' }), /no entry for the source/)
})

test('clang-tidy: both streams are printed whole and in order, whatever the trace says', () => {
  const printed = (...streamChanges: string[]) =>
    inPrintedOrder({ stdout: Buffer.from('bbdd'), stderr: Buffer.from('ace') }, { streamChanges })
      .map(([, bytes]) => bytes.toString())
      .join('')
  assert.equal(printed('2 2', '0 1', '4 2', '2 1'), 'abbcdde')
  assert.equal(printed('9 0', '1 2', 'x'), 'bacbdde')
})

test('clang-tidy: a path in the build gets a line to type, and no job count', () => {
  const path = '/opt/llvm/bin/clang-tidy'
  const launcher = '/s/launchers/path-tidy-1/clang-tidy'
  const lineFor = (command: string[], cmakeDirectory?: string) =>
    bypassAdviceOf({ path, launcher, command, spelling: 'mesh', cmakeDirectory }).split('\n  ')[1]
  assert.equal(lineFor(['make', `TIDY=${path}`]), `mesh with -- make TIDY=${launcher}`)
  const build = directoryWith({ 'CMakeCache.txt': `A:STRING=b\nTIDY:STRING=${path};-quiet\n` })
  assert.equal(lineFor(['ninja'], build), `mesh with -- cmake '-DTIDY=${launcher};-quiet' ${build}`)
  assert.equal(lineFor(['./lint.sh']), launcher)
  assert.deepEqual(
    [path, launcher].map((one) => takesTidyJobs(['run-clang-tidy', `-clang-tidy-binary=${one}`])),
    [false, true],
  )
})
