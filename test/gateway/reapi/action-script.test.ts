/** How the action script sets up inputs and collects outputs. */
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, readdirSync, readlinkSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { ACTION_SCRIPT, outputArguments } from '../../../src/gateway/reapi/action-script.ts'
import { outputGroupsOf } from '../../../src/gateway/reapi/working-tree.ts'

/** Runs a command in `work/app`, and returns its exit code and the collected files. */
function keptOf(command: string, outputs: readonly string[]): { code: number; kept: string[] } {
  const top = mkdtempSync(join(tmpdir(), 'mesh-action-'))
  const inputs = join(top, 'in')
  const places = outputGroupsOf(outputs)
  const slots = places.map((_, at) => `in/out/${at}`)
  for (const path of ['in/work/app/made', 'in/work/lib', 'in/out', ...slots, 'build'])
    mkdirSync(join(top, path), { recursive: true })
  writeFileSync(join(inputs, 'work/lib/l.h'), '')
  const out = join(top, 'build/out')
  const words = outputArguments(places)
  const args = ['action', 'app', String(words.length), ...words, `PATH=${process.env['PATH']}`]
  const { status } = spawnSync(
    '/bin/sh',
    ['-c', ACTION_SCRIPT, ...args, '/bin/sh', '-ec', command],
    {
      env: { PATH: process.env['PATH'], inputs, out },
    },
  )
  const kept = readdirSync(out, { recursive: true, withFileTypes: true })
    .filter((entry) => !entry.isDirectory() && !entry.name.startsWith('std'))
    .map((entry) => {
      const path = join(entry.parentPath, entry.name)
      const target = entry.isSymbolicLink() ? ` -> ${readlinkSync(path)}` : ''
      return `${path.slice(out.length + 1)}${target}`
    })
  spawnSync('chmod', ['-R', 'u+w', top])
  rmSync(top, { recursive: true })
  return { code: status ?? -1, kept: kept.toSorted() }
}

test("reapi: an action's inputs are regular files that it can modify", () => {
  const command = 'test "$(find .. -type f)" = ../lib/l.h; echo more >>../lib/l.h; mv ../lib/l.h o'
  assert.deepEqual(keptOf(command, ['o']), { code: 0, kept: ['0/o'] })
})

test('reapi: a failed action is not rerun because it prints "Permission denied"', () => {
  const command = 'test ! -e ../../ran || exit 0; touch ../../ran; echo Permission denied; exit 3'
  assert.equal(keptOf(command, []).code, 3)
})

test('reapi: only declared outputs are kept, even if the action fails', () => {
  const outputs = ['-a b', 'absent', 'z', 'made/c', 'made/d']
  const command = `touch ./-a\\ b beside made/c made/beside; mkfifo pipe
    mkdir made/d; touch made/d/e; chmod 555 made/d; ln -s nowhere z; exit 3`
  assert.deepEqual(keptOf(command, outputs), {
    code: 3,
    kept: ['0/-a b', '0/z -> nowhere', '1/c', '1/d/e'],
  })
  assert.deepEqual(keptOf('touch beside', []), { code: 0, kept: [] })
})

test('reapi: an output is found through a link, inside another output, and as the working directory', () => {
  const linked = keptOf('mkdir baz; touch baz/bar; ln -s baz foo', ['baz', 'foo/bar'])
  assert.deepEqual(linked.kept, ['0/baz/bar', '1/bar'])
  assert.deepEqual(keptOf('touch made/a', ['made', 'made/a']).kept, ['0/made/a', '1/a'])
  assert.deepEqual(keptOf('touch o made/a', ['', 'o']).kept, ['0/o', '1/made/a', '1/o'])
})
