/** The bundle must behave like the sources where their implementations differ. */
import assert from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { promisify } from 'node:util'
import { PROGRAMS } from '../support/programs.ts'

const SOURCES = join(import.meta.dirname, '../../bin')

for (const [program, ...args] of [
  ['mesh', 'graph', '--schema'],
  ['mesh-node', 'config', 'schema'],
] as const)
  test(`bundle: ${program} ${args.join(' ')} prints what the sources print`, async () => {
    const [bundled, plain] = await Promise.all(
      [PROGRAMS, SOURCES].map((bin) => promisify(execFile)(join(bin, program), args)),
    )
    assert.match(String(plain?.stdout), /"properties"/)
    assert.equal(bundled?.stdout, plain?.stdout)
  })

test('bundle: `using` is left to Node, so that a loop can retry after an error', () => {
  const code = readFileSync(join(PROGRAMS, '../dist/node/main.cjs'), 'utf8')
  assert.deepEqual([code.includes('await using '), code.includes('__callDispose')], [true, false])
})
