/** Writes the newest results of `npm run bench` into the tables of docs/figures.md, README.md and the farm's chart. */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { readFigures, readResults } from '../bench/report.ts'
import type { Figure } from '../bench/subject.ts'
import { farmChart } from './farm-chart.ts'

const SUMMARY = /(<!-- npm run figures -->).*(<!-- end of figures -->)/s

export const CHART_FILE = 'docs/images/farm.svg'

/** Returns the chart of the medians of three rounds. */
export const currentChart = (): string => farmChart(readResults('farm.long'))

/** Fills in the page's tables. The last column of each row names its figure as `subject: name`. */
export function withFigures(page: string): string {
  return page
    .split('\n')
    .map((line) => {
      const [, subject, name] = /^\| .*\| `([\w.-]+): (.+?)` +\|$/.exec(line) ?? []
      if (subject === undefined || name === undefined) return line
      const [, what, peer] = line.split('|').map((cell) => cell.trim())
      const filled = [what, peer, ...cellsOf(figureOf(subject, name)), `\`${subject}: ${name}\``]
      return `| ${filled.join(' | ')} |`
    })
    .join('\n')
}

/** Returns the README with updated figures between its two markers. */
export function withSummary(readme: string): string {
  if (!SUMMARY.test(readme)) throw new Error('README.md has no markers for its figures')
  const taglib = secondsOf('farm.long', 'a day, clean: elapsed')
  const luabind = secondsOf('projects', 'Boost.MPL: elapsed')
  const edit = secondsOf('cc', '30 ms: one edited file, under mesh make (peer: the compiler)')
  const lines = [
    `- On eight emulated machines, TagLib builds in ${taglib.mesh}, and with ccache and icecream in ${taglib.peer}.`,
    `- Without a spare machine, luabind builds in ${luabind.mesh}, and without mesh in ${luabind.peer}.`,
    `- With the mesh 30 ms away, one edited C file takes ${edit.mesh}, and with plain make ${edit.peer}.`,
  ]
  return readme.replace(SUMMARY, `$1\n\n${lines.join('\n')}\n\n$2`)
}

function secondsOf(subject: string, name: string): { mesh: string; peer: string } {
  const [mesh = '', peer = ''] = cellsOf(figureOf(subject, name))
  if (peer === '') throw new Error(`${subject}: ${name} was measured without its peer`)
  return { mesh, peer }
}

function figureOf(subject: string, name: string): Figure {
  const figure = readFigures(subject)[name]
  if (figure === undefined) throw new Error(`bench/results has no figure ${subject}: ${name}`)
  return figure
}

/** Returns the cells for mesh, its peer and their ratio. A loss is bold: a lower rate, or more of anything else. */
export function cellsOf({ value, unit, peer, ratio, range }: Figure): string[] {
  const own = `${digits(value)} ${unit}`
  if (typeof peer !== 'number' || ratio === undefined) return [own, '', '']
  const isLoss = unit.endsWith('/s') ? ratio < 1 : ratio > 1
  const times = `${digits(ratio)} ×`
  const spread = range === undefined ? '' : ` (${range.map(digits).join(' to ')})`
  return [own, `${digits(peer)} ${unit}`, (isLoss ? `**${times}**` : times) + spread]
}

/** Three digits: more would be noise. */
const digits = (value: number): string =>
  Number(value.toPrecision(3)).toLocaleString('en-US', { maximumSignificantDigits: 3 })

const pathOf = (file: string): string => join(import.meta.dirname, '..', file)

function rewrite(file: string, change: (text: string) => string): void {
  writeFileSync(pathOf(file), change(readFileSync(pathOf(file), 'utf8')))
}

if (import.meta.main) {
  rewrite('docs/figures.md', withFigures)
  rewrite('README.md', withSummary)
  writeFileSync(pathOf(CHART_FILE), currentChart())
}
