/** What `mesh run` sends with a command, and what it says about files that were not sent. */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { test } from 'node:test'
import { inferInputFiles, missingInputHint } from '../../../src/cli/run/run-inputs.ts'
import { directoryWith } from '../../support/directory-with.ts'

const cwd = directoryWith({
  'src/main.c': '#include "util.h"\n # include <deep/a.h>\n#include <stdio.h>\n',
  'src/util.h': '#include "../msg.h"\n#include "util.h"\n#include "../../outside.h"\n',
  'src/other.h': '',
  'msg.h': '#include "/etc/passwd"\n',
  'include/deep/a.h': '#include "b.h"\n',
  'include/deep/b.h': '',
  'tool/gen.py': 'import lib',
  'tool/lib.py': '',
})

test('run-inputs: headers included by a C source are sent if they are under the working directory', () => {
  const sources = ['src/main.c', 'src/util.h', 'msg.h']
  assert.deepEqual(inferInputFiles(cwd, ['cc', 'src/main.c']), sources)
  for (const option of [['-Iinclude'], ['-I', 'include'], ['-isystem', './include/']])
    assert.deepEqual(
      new Set(inferInputFiles(cwd, ['cc', ...option, 'src/main.c'])),
      new Set([...sources, 'include/deep/a.h', 'include/deep/b.h']),
    )
  assert.deepEqual(inferInputFiles(cwd, ['python3', 'tool/gen.py']), ['tool/gen.py'])
})

test("run-inputs: a missing-file error suggests sending the named file's directory", () => {
  const command = ['python3', 'tool/gen.py']
  const hint = (stderr: string, inputs: readonly string[]): string | undefined =>
    missingInputHint(cwd, command, { inputs, stderr })
  const stderr = "ModuleNotFoundError: No module named 'lib'"
  assert.match(hint(stderr, ['tool/gen.py']) ?? '', /mesh run -i 'tool' -- python3 …/)
  assert.equal(hint(stderr, ['tool']), undefined)
  assert.equal(hint('AssertionError', ['tool/gen.py']), undefined)
})

test('run-inputs: a file above the working directory gets a hint to run from a parent', () => {
  const hint = (from: string, ...command: string[]): string | undefined => {
    const inputs = inferInputFiles(join(cwd, from), command)
    const stderr = 'fatal error: ../msg.h: No such file or directory'
    return missingInputHint(join(cwd, from), command, { inputs, stderr })
  }
  const why = 'was not sent: only files below the working directory are. Run the command from'
  assert.equal(hint('src', 'cc', 'main.c'), `../msg.h ${why} ../`)
  assert.equal(hint('include/deep', 'cc', '../../src/main.c'), `../../src/main.c ${why} ../../`)
  assert.equal(hint('src', 'cc', '-I../include/deep', 'main.c'), `../msg.h ${why} ../`)
  assert.doesNotMatch(hint('', 'cc', 'src/main.c') ?? '', /Run the command from/)
})

test('run-inputs: an absolute path gets a hint with the relative one', () => {
  const path = join(cwd, 'msg.h')
  const failure = { inputs: [], stderr: `cat: ${path}: No such file or directory` }
  const why = `${path} was not sent: an absolute path is the worker's own.`
  for (const command of [
    ['cat', path],
    ['sh', '-c', `cat <${path}`],
  ])
    assert.equal(missingInputHint(cwd, command, failure), `${why} Name it msg.h`)
  assert.match(missingInputHint(join(cwd, 'src'), ['cat', path], failure) ?? '', /directory above/)
})

test('run-inputs: a header named only in __has_include is sent', () => {
  const top = directoryWith({
    'a.c': '#if __has_include("fast.h")\nint fast;\n#endif\n',
    'fast.h': '',
  })
  assert.deepEqual(inferInputFiles(top, ['cc', '-c', 'a.c']), ['a.c', 'fast.h'])
})
