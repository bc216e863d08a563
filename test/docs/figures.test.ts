/** The figures in docs/figures.md and README.md are the newest results of the benches. */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { withFigures, withSummary } from '../../scripts/figures.ts'

const page = readFileSync(join(import.meta.dirname, '../../docs/figures.md'), 'utf8')
/** Without the padding of table cells, which the formatter adds. */
const plain = (text: string): string[] => text.replaceAll(/ +\|/g, ' |').split('\n')

test('docs: the figures are those of bench/results; npm run figures writes them', () => {
  assert.deepEqual(plain(withFigures(page)), plain(page))
})

test('docs: a figure that bench/results does not have is named', () => {
  assert.throws(
    () => withFigures('| a | | | | | `noop: jobs per year` |'),
    /no figure noop: jobs per year/,
  )
})

test('docs: the figures of the README are those of bench/results; npm run figures writes them', () => {
  const readme = readFileSync(join(import.meta.dirname, '../../README.md'), 'utf8')
  assert.equal(withSummary(readme), readme)
  assert.throws(() => withSummary('# mesh\n'), /no markers/)
})
