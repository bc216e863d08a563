/** Which paths `mesh run` sends, and which commands it refuses because they name something else. */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { test } from 'node:test'
import { MeshError } from '../../../src/base/errors.ts'
import { chooseInputs, type GivenPaths } from '../../../src/cli/run/named-paths.ts'
import { ProjectInputFinder } from '../../../src/compile/cc/project-input-finder.ts'
import { directoryWith } from '../../support/directory-with.ts'

const top = directoryWith({
  'a.c': '#include "a.h"\n',
  'include/a.h': '',
  'include/other.h': '',
  'my data': '',
  log: '',
  'src/b.txt': '',
  'test/t': '',
})

/** Returns the sorted inputs, or the first hint of a refusal. */
function outcomeOf(words: readonly string[], given: Partial<GivenPaths> = {}, cwd = top): string {
  const paths = { inputs: [], outputs: [], omitted: [], ...given }
  try {
    const inputs = chooseInputs(cwd, words, paths, new ProjectInputFinder(cwd))
    return [...new Set(inputs)].toSorted().join()
  } catch (error) {
    assert(error instanceof MeshError && error.code === 'MESH0002', String(error))
    return error.hints[0] ?? ''
  }
}

const add = (path: string): string => `to send it, add -i ${path}`

test('named paths: a directory is refused until it is sent or omitted', () => {
  for (const word of ['src', './src/', '--directory=src', '-Csrc'])
    assert.equal(outcomeOf(['tool', word]), add('src'), word)
  assert.equal(outcomeOf(['find', '.', '-name', '*.c'], { inputs: ['src'] }), add('.'))
  assert.equal(outcomeOf(['find', 'src'], { inputs: [''] }), ',src')
  assert.equal(outcomeOf(['find', 'src', 'src/b.txt']), 'src,src/b.txt')
  assert.equal(outcomeOf(['jq', '.', 'log'], { omitted: [''] }), 'log')
  assert.equal(outcomeOf(['test', '-d', '/usr']), '')
  assert.equal(outcomeOf(['cc', '-I', 'include', '-I.', '-c', 'a.c']), 'a.c,include/a.h')
})

test('named paths: a directory that no job can have is refused', () => {
  assert.equal(outcomeOf(['find', join(top, 'src')]), 'name it src, and add -i src')
  const below = join(top, 'src')
  assert.match(outcomeOf(['find', '..'], {}, below), /from a directory above/)
  assert.equal(outcomeOf(['find', '..'], { omitted: ['..'] }, below), '')
  assert.equal(outcomeOf(['sh', '-c', 'mkdir b; cd b; cmake ..'], { inputs: [''] }, below), '')
})

test('named paths: scripts name files and directories as arguments do', () => {
  const scripts = {
    'cat "my data" my\\ data|wc -l': 'my data',
    'sort <log >a.c': 'log',
    'echo x>>log # src': 'log',
    'if test -f x; then . ./log; fi': 'log',
    'cc -Iinclude -c a.c && echo done': 'a.c,include/a.h',
    'case $1 in *) echo $((2 * 3)) "*" $* $? ;; esac': '',
    'cd src&&ls': add('src'),
    'echo "$(ls src)"': add('src'),
    'echo `find .`': add('.'),
    'find "$PWD/src"': add('src'),
    'D=src; ls $D': add('src'),
    'bash -c "ls \'src\'"': add('src'),
    'cat *.c | wc': add('.'),
    'for f in src/*; do :; done': add('src'),
    'cat *.none': '',
  }
  for (const [script, expected] of Object.entries(scripts))
    for (const shell of [
      ['sh', '-c'],
      ['env', '/bin/bash', '-o', 'pipefail', '-ec'],
    ])
      assert.equal(outcomeOf([...shell, script]), expected, script)
})

test('named paths: outputs that exist are sent, unless they are omitted', () => {
  const outputs = ['log', 'new', 'src']
  assert.equal(outcomeOf(['./append'], { outputs }), 'log,src')
  assert.equal(outcomeOf(['tool', 'log', 'src'], { outputs, omitted: ['log', 'src'] }), '')
})
