/** Writes the newest results of `npm run bench` into the tables of docs/figures.md. */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { readFigures } from '../bench/report.ts'
import type { Figure } from '../bench/subject.ts'

const PAGE = join(import.meta.dirname, '../docs/figures.md')
/** Units of results that are written as a ratio. */
const TIMES = /^x\b/

/** The page with the figures that the last column of its tables names, as `subject: name of the figure`. */
export function withFigures(page: string): string {
  return page
    .split('\n')
    .map((line) => {
      const [, subject, name] = /^\| .*\| `([\w.-]+): (.+?)` +\|$/.exec(line) ?? []
      if (subject === undefined || name === undefined) return line
      const figure = readFigures(subject)[name]
      if (figure === undefined) throw new Error(`bench/results has no figure ${subject}: ${name}`)
      const cells = line.split('|').slice(1, -1)
      const [what = '', , , , aim = '', bench = ''] = cells
      const filled = [what, ...cellsOf(figure), aim, bench].map((cell) => cell.trim())
      return `| ${filled.join(' | ')} |`
    })
    .join('\n')
}

function cellsOf({ value, unit, peer, ratio }: Figure): string[] {
  const isMeasured = typeof peer === 'number'
  return [
    quantity(value, unit),
    isMeasured ? quantity(peer, unit) : '',
    isMeasured && ratio !== undefined ? `${digits(ratio)} ×` : '',
  ]
}

const quantity = (value: number, unit: string): string =>
  `${digits(value)} ${unit === 'us' ? 'µs' : TIMES.test(unit) ? '×' : unit}`.trim()

/** Three digits: more would be noise. */
const digits = (value: number): string =>
  Number(value.toPrecision(3)).toLocaleString('en-US', { maximumSignificantDigits: 3 })

if (import.meta.main) writeFileSync(PAGE, withFigures(readFileSync(PAGE, 'utf8')))
