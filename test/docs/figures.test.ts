/** The figures in docs/figures.md and the README's chart are the newest results of the benches. */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { dayChart } from '../../bench/day-chart.ts'
import { cellsOf, CHART_FILE, currentChart, SIMULATED, withFigures } from '../../bench/figures.ts'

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

test('docs: figures.md has at most 30 figures, from paired rounds or labelled as simulated', () => {
  const rows = page.match(/^.*` +\|$/gm) ?? []
  assert(rows.length > 0 && rows.length <= 30)
  assert.deepEqual(
    rows.filter((row) =>
      row.includes(`\`${SIMULATED}: `)
        ? !row.startsWith('| simulated: ')
        : !/ \([\d.]+ to [\d.]+\) /.test(row),
    ),
    [],
  )
})

test("docs: the README's chart matches bench/results (npm run figures updates it)", () => {
  assert.equal(readFileSync(join(import.meta.dirname, '../..', CHART_FILE), 'utf8'), currentChart())
})

test('docs: the chart draws a win to the left and a loss to the right, and needs a range', () => {
  const rowOf = (ratio: number) => ({
    label: 'a build',
    peerName: 'make',
    figure: { value: ratio, unit: 's', peer: 1, ratio, range: [ratio, ratio] as const },
  })
  const bars = dayChart([rowOf(0.5), rowOf(2)]).matchAll(
    /class="(faster|slower)" x="(\S+)" y="\S+" width="(\S+)"/g,
  )
  const [win, loss] = Array.from(bars, ([, kind, x, width]) => ({ kind, x: Number(x), width }))
  assert(win && loss)
  assert.deepEqual([win.kind, loss.kind, win.width], ['faster', 'slower', loss.width])
  assert.equal(Math.round(loss.x - win.x), Math.round(Number(win.width)))
  const single = {
    label: 'once',
    peerName: 'make',
    figure: { value: 1, unit: 's', peer: 1, ratio: 1 },
  }
  assert.throws(() => dayChart([single]), /once was not measured in paired rounds/)
  const simulated = dayChart([{ ...single, isSimulated: true }])
  assert.match(simulated, /<rect class="faster simulated"/)
  assert.doesNotMatch(simulated, /<path/)
})
