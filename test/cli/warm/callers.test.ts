/** The resident process keeps nothing of its first caller, and can be ended. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { until } from '../../../scripts/cluster.ts'
import { openPlace } from '../../compile/local-place.ts'
import { shell, succeeds } from '../../e2e/compiles.ts'
import { lacks } from '../../support/needs.ts'
import { warmPidsIn } from '../../support/warm-process.ts'

const options = { skip: lacks('bash', 'gcc', 'make') }
const pidsOf = ({ place }: ReturnType<typeof openPlace>): number[] =>
  warmPidsIn(place.env['XDG_RUNTIME_DIR'] ?? '')

/** `confine DIRECTORY COMMAND...` runs a command that may make files only below the runtime directory and DIRECTORY. */
const CONFINE = `#define _GNU_SOURCE
#include <fcntl.h>
#include <linux/landlock.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>
int main(int count, char **words) {
  struct landlock_ruleset_attr rules = {.handled_access_fs = LANDLOCK_ACCESS_FS_MAKE_REG};
  long set = syscall(SYS_landlock_create_ruleset, &rules, sizeof rules, 0);
  const char *open_ones[] = {words[1], getenv("XDG_RUNTIME_DIR"), getenv("TMPDIR")};
  for (int i = 0; i < 3; i++) {
    struct landlock_path_beneath_attr rule = {LANDLOCK_ACCESS_FS_MAKE_REG, open(open_ones[i], O_PATH)};
    syscall(SYS_landlock_add_rule, set, LANDLOCK_RULE_PATH_BENEATH, &rule, 0);
  }
  if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || syscall(SYS_landlock_restrict_self, set, 0)) return 99;
  return execvp(words[2], words + 2);
}`

test(
  "resident process: it has none of its caller's secrets, and a command stops it",
  options,
  async () => {
    using opened = openPlace()
    const secrets = {
      DEPLOY_TOKEN: 'secret',
      NODE_AUTH_TOKEN: 'secret',
      UV_PUBLISH_TOKEN: 'secret',
    }
    await succeeds(opened.place, 'mesh make a.o', secrets)
    const [pid, ...others] = pidsOf(opened)
    assert.deepEqual(others, [])
    assert.doesNotMatch(readFileSync(`/proc/${pid}/environ`, 'utf8'), /secret/)
    const listed = await succeeds(opened.place, 'mesh resident --json')
    assert.deepEqual(JSON.parse(listed.stdout).pids, [pid])
    assert.equal((await succeeds(opened.place, 'mesh resident stop')).stdout, '1 stopped\n')
    assert.deepEqual(pidsOf(opened), [])
  },
)

test('resident process: with CI, it ends soon after the build', options, async () => {
  const hurried = `const real = setTimeout
globalThis.setTimeout = (fire, ms, ...rest) => real(fire, ms === 15_000 && require('fs').existsSync(__dirname + '/a.o') ? 0 : ms, ...rest)`
  using opened = openPlace({ 'hurried.cjs': hurried })
  const NODE_OPTIONS = `--require ${opened.place.directory}/hurried.cjs`
  await succeeds(opened.place, 'mesh make a.o', { CI: 'true', NODE_OPTIONS })
  await until('it has ended', () => pidsOf(opened).length === 0)
})

test('resident process: a caller with other scheduling gets another', options, async () => {
  using opened = openPlace()
  for (const [at, prefix] of ['chrt -i 0', 'ionice -c3', '', ''].entries()) {
    await succeeds(opened.place, `${prefix} mesh make -B a.o`)
    assert.equal(pidsOf(opened).length, Math.min(3, at + 1))
  }
})

test(
  'resident process: a compile has the rights of its own Landlock sandbox',
  options,
  async (t) => {
    using opened = openPlace({
      'confine.c': CONFINE,
      'one/.keep': '',
      'two/.keep': '',
      'tmp/.keep': '',
    })
    const { place } = opened
    execFileSync('cc', ['-o', 'confine', 'confine.c'], { cwd: place.directory })
    const compile = async (allowed: string, output: string): Promise<boolean> => {
      const line = `./confine ${allowed} mesh with -- gcc -c a.c -o ${output}`
      const TMPDIR = join(place.directory, 'tmp')
      await shell(place, line, { TMPDIR, MESH_CC_CACHE: join(TMPDIR, 'cache') })
      return existsSync(join(place.directory, output))
    }
    if ((await shell(place, './confine one true')).code === 99) return t.skip('no Landlock')
    assert.equal(await compile('one', 'one/a.o'), true)
    assert.equal(await compile('two', 'one/b.o'), false)
    assert.equal(await compile('two', 'two/a.o'), true)
  },
)

test('resident process: without it, a compiler still ends by its signal', options, async () => {
  using opened = openPlace({ 'bin/gcc': '#!/bin/sh\nkill -$SIGNAL $$\n' })
  for (const MESH_WARM of ['0', '1'])
    for (const SIGNAL of ['ABRT', 'PIPE']) {
      const { code } = await shell(opened.place, 'exec mesh cc bin/gcc a.o', { MESH_WARM, SIGNAL })
      assert.equal(code, `SIG${SIGNAL}`)
    }
})

test(
  'resident process: a real-time signal is no success, with or without it',
  options,
  async () => {
    using opened = openPlace({ 'bin/gcc': '#!/bin/sh\nkill -34 $$\n' })
    for (const MESH_WARM of ['0', '1'])
      for (const command of ['with --', 'jobserver --', 'cc']) {
        const line = `mesh ${command} bin/gcc a.o`
        assert.equal((await shell(opened.place, `${line}; exit`, { MESH_WARM })).code, 162, line)
      }
  },
)
