/** The `realpath` that a runner preloads into compilers answers as that of the C library does. @tools */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { compileProgram } from '../../../src/install/c-program.ts'
import { NOTES_LIBRARY } from '../../../src/worker/sandbox/helper-program.ts'
import { directoryWith } from '../../support/directory-with.ts'
import { lacks } from '../../support/needs.ts'

/** Each path gets a higher descriptor, and is resolved into a buffer and into new memory. */
const PROGRAM = `#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>
int main(int count, char **paths) {
  char buffer[PATH_MAX], *found;
  for (int at = 1; at < count; at++, dup(0))
    for (int is_new = 0; is_new < 2; is_new++) {
      found = is_new ? realpath(paths[at], NULL) : realpath(paths[at], buffer);
      printf("%s: %s %d\\n", paths[at], found ? found : "", found ? 0 : errno);
    }
}`
const NAMES = ['', '.', '..', 'd', 'f', 'deep', 'to-f', 'dangling', 'loop', 'absent']

test('compile cache: the realpath of the preloaded library', { skip: lacks('cc') }, async () => {
  const cwd = directoryWith({ 'a.c': PROGRAM, f: '', 'd/f': '', 'd/d/f': '' })
  const links = { deep: 'd/d', 'to-f': join(cwd, 'f'), dangling: 'absent', loop: 'loop' }
  for (const [name, target] of Object.entries(links)) symlinkSync(target, join(cwd, name))
  execFileSync('cc', ['-O2', '-D_FORTIFY_SOURCE=2', '-w', 'a.c'], { cwd })
  const library = await compileProgram(NOTES_LIBRARY, directoryWith({}))
  const paths = NAMES.flatMap((a) => NAMES.flatMap((b) => [`${a}/${b}`, `${cwd}/${a}/${b}/f`]))
  const answers = (LD_PRELOAD: string): string[] =>
    execFileSync(join(cwd, 'a.out'), ['', '/proc/self/cwd/f', '/dev/stdin', ...paths], {
      cwd,
      env: { LD_PRELOAD },
      encoding: 'utf8',
    }).split('\n')
  assert.deepEqual(answers(library), answers(''))
})
