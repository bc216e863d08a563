/** The figures in docs/figures.md, README.md and the chart are the newest results of the benches. */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { farmChart } from '../../scripts/farm-chart.ts'
import {
  cellsOf,
  CHART_FILE,
  currentChart,
  withFigures,
  withSummary,
} from '../../scripts/figures.ts'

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

test("docs: the farm's chart matches bench/results (npm run figures updates it)", () => {
  assert.equal(readFileSync(join(import.meta.dirname, '../..', CHART_FILE), 'utf8'), currentChart())
})

test('docs: the chart marks figures that are missing or of another commit, and draws no bar', () => {
  const name = (count: number, tool: string): string =>
    `short C++, ${count} machines, first use, ${tool}: speed-up`
  const results = { commit: 'new', cpu: 'Xeon', earlier: { [name(2, 'mesh')]: 'old, Xeon' } }
  const chart = farmChart({
    ...results,
    figures: {
      [name(2, 'mesh')]: { value: 1.9, unit: '×' },
      [name(4, 'distcc')]: { value: 3.1, unit: '×' },
      [name(8, 'mesh')]: { value: 6.2, unit: '×' },
    },
  })
  assert.deepEqual(chart.match(/(?<=>)\d\.\d(?=<)/g), ['3.1', '6.2'])
  assert.equal(chart.match(/not measured/g)?.length, 7)
  assert.throws(() => farmChart({ ...results, figures: {} }), /no figure short C\+\+, 8 machines/)
})
