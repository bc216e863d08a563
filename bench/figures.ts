/** Writes the newest results of `npm run bench` into the tables of docs/figures.md and the README's chart. */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { readFigures } from './report.ts'
import type { Figure } from './subject.ts'
import { dayChart } from './day-chart.ts'

export const CHART_FILE = 'docs/images/day.svg'

const COMPILERS = 'ccache with icecream'
const LAPTOP = 'the laptop alone'
const OFFLOADING = "Nix's offloading"
const MODEL = 'a model of Nix'
/** The only subject that is not measured in paired rounds. */
export const SIMULATED = 'collection'
const CHART_ROWS = [
  ['emulated: LevelDB on 8 workers', OFFLOADING, 'lending.long', 'LevelDB, beside Nix: elapsed'],
  ['7 real packages on one worker', 'Nix', 'packages', 'large among small: elapsed'],
  [
    'simulated: LLVM on 8 × 16 CPUs',
    MODEL,
    SIMULATED,
    'llvm of spack alone, 8 × 16 CPUs, new versions: beside the model of Nix',
  ],
  [
    'simulated: Spack on 8 × 16 CPUs',
    MODEL,
    SIMULATED,
    'spack, 8 × 16 CPUs, new versions: beside the model of Nix',
  ],
  [
    'simulated: Yocto on 8 × 16 CPUs',
    MODEL,
    SIMULATED,
    'yocto, 8 × 16 CPUs, new versions: beside the model of Nix',
  ],
  ['emulated: a graph of transfers', OFFLOADING, 'offload.long', 'new machines: elapsed'],
  ['emulated: TagLib, a clean build', COMPILERS, 'farm.long', 'a day, clean: elapsed'],
  ['emulated: TagLib, one edit', COMPILERS, 'farm.long', 'a day, a long source edited: elapsed'],
  ['emulated: clang-tidy of ninja', LAPTOP, 'pipeline.long', 'ninja, clang-tidy: elapsed'],
  [
    'emulated: libjpeg-turbo, all tests',
    LAPTOP,
    'pipeline.long',
    'libjpeg-turbo, long tests, first run: elapsed',
  ],
  [
    'emulated: only its tiny tests',
    LAPTOP,
    'pipeline.long',
    'libjpeg-turbo, tiny tests, first run: elapsed',
  ],
] as const

export const currentChart = (): string =>
  dayChart(
    CHART_ROWS.map(([label, peerName, subject, name]) => ({
      label,
      peerName,
      figure: figureOf(subject, name),
      isSimulated: subject === SIMULATED,
    })),
  )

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
  writeFileSync(pathOf(CHART_FILE), currentChart())
}
