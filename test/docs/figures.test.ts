/** The figures in docs/figures.md and README.md are the newest results of the benches. */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { markedTarget, withFigures, withSummary } from '../../scripts/figures.ts'

const page = readFileSync(join(import.meta.dirname, '../../docs/figures.md'), 'utf8')
/** Without the padding of table cells, which the formatter adds. */
const plain = (text: string): string[] => text.replaceAll(/ +\|/g, ' |').split('\n')

test('docs: figures.md matches bench/results (npm run figures updates it)', () => {
  assert.deepEqual(plain(withFigures(page)), plain(page))
})

test('docs: a benchmark that misses its target is marked, whether the target is absolute or relative to another tool', () => {
  const figure = { value: 1_500, unit: 'ms', peer: 1_000, ratio: 1.5 }
  for (const met of ['≤ 2 s', '≤ 1.5 ×', '≤ 600 ms more', '1 ×'])
    assert.equal(markedTarget(`${met}, **missed**`, figure), met)
  for (const missed of ['≤ 1 s', '> 1.5 ×', '≥ 2,000 ms'])
    assert.equal(markedTarget(missed, figure), `${missed}, **missed**`)
})

test('docs: a figure missing from bench/results is an error', () => {
  assert.throws(
    () => withFigures('| a | | | | | `noop: jobs per year` |'),
    /no figure noop: jobs per year/,
  )
})

test("docs: the README's figures match bench/results (npm run figures updates them)", () => {
  const readme = readFileSync(join(import.meta.dirname, '../../README.md'), 'utf8')
  assert.equal(withSummary(readme), readme)
  assert.throws(() => withSummary('# mesh\n'), /no markers/)
})
