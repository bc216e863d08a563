/** The parts of the sandbox's C compile alone, and its two parsers survive damaged input under sanitizers. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { readdirSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { STRICT_FLAGS } from '../../../src/install/c-flags.ts'
import { directoryWith } from '../../support/directory-with.ts'
import { lacks } from '../../support/needs.ts'
import { sampleOf, seedsOf } from '../../support/sample.ts'

const SOURCES = join(import.meta.dirname, '../../../src/worker/sandbox')
const SEEDS = sampleOf(10)
const ROUNDS = 5_000

const sourcesOf = (ending: string): string[] =>
  readdirSync(SOURCES)
    .filter((name) => name.endsWith(ending))
    .map((name) => join(SOURCES, name))

test(
  'sandbox parts: each part and header compiles alone, and shares no variable',
  { skip: lacks('cc') },
  () => {
    const cwd = directoryWith({})
    execFileSync('cc', [...STRICT_FLAGS, '-Wmissing-prototypes', '-c', ...sourcesOf('.c')], { cwd })
    const objects = readdirSync(cwd)
    const symbols = execFileSync('nm', ['--defined-only', '--extern-only', ...objects], {
      cwd,
      encoding: 'utf8',
    })
    assert.match(symbols, / T parse_spec$/m)
    assert.deepEqual(symbols.match(/^\w+ [^T] .*$/gm), null)
    for (const header of sourcesOf('.h'))
      execFileSync('cc', [...STRICT_FLAGS, '-fsyntax-only', '-xc', '-'], {
        input: `#include "${header}"\n`,
      })
  },
)

test(
  'sandbox parts: parse_spec and take_orders withstand fuzzing @tools',
  { skip: lacks('cc') },
  () => {
    const program = join(directoryWith({}), 'fuzz-parsers')
    const checks = ['-fsanitize=address,undefined', '-fno-sanitize-recover=all', '-no-pie', '-g']
    const parts = ['orders.c', 'report.c', 'spec.c'].map((name) => join(SOURCES, name))
    execFileSync('cc', [
      ...checks,
      '-o',
      program,
      join(import.meta.dirname, 'fuzz-parsers.c'),
      ...parts,
    ])
    for (const parser of ['spec', 'orders'])
      for (const seed of seedsOf(SEEDS)) {
        const counts = execFileSync(program, [parser, `${seed}`, `${ROUNDS}`], {
          encoding: 'utf8',
          env: { ASAN_OPTIONS: 'detect_leaks=0' },
        })
        const [accepted = 0, refused = 0] = counts.split(' ').map(Number)
        assert(Math.min(accepted, refused) > ROUNDS / 10, `${parser}, seed ${seed}: ${counts}`)
      }
  },
)
