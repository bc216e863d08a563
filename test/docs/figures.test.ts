/** The figures in docs/figures.md and README.md are the newest results of the benches. */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { cellsOf, withFigures, withSummary } from '../../scripts/figures.ts'

const page = readFileSync(join(import.meta.dirname, '../../docs/figures.md'), 'utf8')
/** Without the padding of table cells, which the formatter adds. */
const plain = (text: string): string[] => text.replaceAll(/ +\|/g, ' |').split('\n')

test('docs: figures.md matches bench/results (npm run figures updates it)', () => {
  assert.deepEqual(plain(withFigures(page)), plain(page))
})

test('docs: a longer time and a lower rate than those of the peer are marked as losses', () => {
  const [more, less] = [
    { value: 3, peer: 2, ratio: 1.5 },
    { value: 1, peer: 2, ratio: 0.5 },
  ]
  assert.deepEqual(cellsOf({ ...more, unit: 's' }), ['3 s', '2 s', '**1.5 ×**'])
  assert.deepEqual(cellsOf({ ...less, unit: 's' }), ['1 s', '2 s', '0.5 ×'])
  assert.deepEqual(cellsOf({ ...more, unit: '/s' }), ['3 /s', '2 /s', '1.5 ×'])
  assert.deepEqual(cellsOf({ ...less, unit: '/s' }), ['1 /s', '2 /s', '**0.5 ×**'])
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
