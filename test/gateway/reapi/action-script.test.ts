/** What the script of an action lays out, and what it keeps. */
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, readdirSync, readlinkSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { ACTION_SCRIPT, COPYING_SCRIPT } from '../../../src/gateway/reapi/action-script.ts'

/** Runs a command whose outputs these are, in `work/app`; returns its exit code and all that is kept. */
function keptOf(
  command: string,
  outputs: readonly string[],
  script = ACTION_SCRIPT,
): { code: number; kept: string[] } {
  const top = mkdtempSync(join(tmpdir(), 'mesh-action-'))
  const inputs = join(top, 'in')
  for (const path of ['in/work/app/made', 'in/work/lib', 'in/out/0', 'in/out/1', 'build'])
    mkdirSync(join(top, path), { recursive: true })
  writeFileSync(join(inputs, 'work/lib/l.h'), '')
  const out = join(top, 'build/out')
  const args = ['action', 'app', String(outputs.length), ...outputs, `PATH=${process.env['PATH']}`]
  const { status } = spawnSync('/bin/sh', ['-c', script, ...args, '/bin/sh', '-ec', command], {
    env: { PATH: process.env['PATH'], inputs, out },
  })
  const kept = readdirSync(out, { recursive: true, withFileTypes: true })
    .filter((entry) => !entry.isDirectory() && !entry.name.startsWith('std'))
    .map((entry) => {
      const path = join(entry.parentPath, entry.name)
      const target = entry.isSymbolicLink() ? ` -> ${readlinkSync(path).slice(top.length)}` : ''
      return `${path.slice(out.length + 1)}${target}`
    })
  spawnSync('chmod', ['-R', 'u+w', top])
  rmSync(top, { recursive: true })
  return { code: status ?? -1, kept: kept.toSorted() }
}

test('reapi: an action sees directories with files in them, and may write beside its inputs', () => {
  const command = 'test "$(find .. -name "*.h")" = ../lib/l.h; mv ../lib/l.h o; touch ../lib/new'
  assert.deepEqual(keptOf(command, ['o']), {
    code: 0,
    kept: ['0/o -> /in/work/lib/l.h'],
  })
})

test('reapi: where links would be told from files, an action has files of its own', () => {
  const command = 'test "$(find .. -type f)" = ../lib/l.h; echo more >>../lib/l.h; mv ../lib/l.h o'
  assert.deepEqual(keptOf(command, ['o'], COPYING_SCRIPT), { code: 0, kept: ['0/o'] })
})

test('reapi: an action with files of its own runs once, whatever it prints', () => {
  const command = 'test ! -e ../../ran || exit 0; touch ../../ran; echo Permission denied; exit 3'
  assert.equal(keptOf(command, [], COPYING_SCRIPT).code, 3)
})

test('reapi: of what an action leaves only its outputs are kept, also when it fails', () => {
  const outputs = ['-a b', 'absent', 'z', 'made/c', 'made/d']
  const command = `touch ./-a\\ b beside made/c made/beside; mkfifo pipe
    mkdir made/d; touch made/d/e; chmod 555 made/d; ln -s nowhere z; exit 3`
  assert.deepEqual(keptOf(command, outputs), {
    code: 3,
    kept: ['0/-a b', '0/z -> ', '1/c', '1/d/e'],
  })
  assert.deepEqual(keptOf('touch beside', []), { code: 0, kept: [] })
})

test('reapi: an action that cannot do with old or read-only inputs runs once more, with files of its own', () => {
  for (const complaint of [
    "cannot create regular file 'o': Permission denied",
    'ValueError: ZIP does not support timestamps before 1980',
  ]) {
    const command = `test ! -L ../lib/l.h || { touch beside; echo "${complaint}" >&2; exit 1; }
      test ! -e beside; mv ../lib/l.h o`
    assert.deepEqual(keptOf(command, ['o']), { code: 0, kept: ['0/o'] }, complaint)
  }
  assert.equal(keptOf('test ! -L ../lib/l.h || exit 3', []).code, 3)
})
