/** Writes the newest results of `npm run bench` into the tables of docs/figures.md, and into README.md. */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { readFigures } from '../bench/report.ts'
import type { Figure } from '../bench/subject.ts'

/** Units of results that are written as a ratio. */
const TIMES = /^x\b/
const MISSED = ', **missed**'
/** Factors to milliseconds and bytes, for targets that have another unit than their figure. */
const SCALES: Readonly<Record<string, number>> = { s: 1_000, kB: 1_000 }
const SUMMARY = /(<!-- npm run figures -->).*(<!-- end of figures -->)/s

/** Fills in the page's tables. The last column of each row names its figure as `subject: name`. */
export function withFigures(page: string): string {
  return page
    .split('\n')
    .map((line) => {
      const [, subject, name] = /^\| .*\| `([\w.-]+): (.+?)` +\|$/.exec(line) ?? []
      if (subject === undefined || name === undefined) return line
      const figure = figureOf(subject, name)
      const cells = line.split('|').slice(1, -1)
      const [what = '', , , , aim = '', bench = ''] = cells
      const filled = [what, ...cellsOf(figure), markedTarget(aim, figure), bench].map((cell) =>
        cell.trim(),
      )
      return `| ${filled.join(' | ')} |`
    })
    .join('\n')
}

/** Returns the README with updated figures between its two markers. */
export function withSummary(readme: string): string {
  if (!SUMMARY.test(readme)) throw new Error('README.md has no markers for its figures')
  const ratio = (subject: string, name: string): string => {
    const { ratio: value } = figureOf(subject, name)
    if (value === undefined) throw new Error(`${subject}: ${name} was measured without its peer`)
    return value.toFixed(2)
  }
  const both = (name: string): string =>
    `${ratio('large', `linux: ${name}`)} × for Linux, ${ratio('large', `llvm: ${name}`)} × for LLVM`
  const lines = [
    '`mesh make` on parts of Linux and LLVM, with new daemons that all share two cores. Above 1 ×, mesh loses:',
    '',
    `- **CPU time that stays on the laptop** in a clean build: ${ratio('large', "linux: misses, the laptop's CPU time (peer: distcc)")} × that of distcc for Linux, and ${ratio('large', "llvm: misses, the laptop's CPU time (peer: the preprocessor)")} × that of the preprocessor alone for LLVM.`,
    `- **A colleague's first build from the shared cache**, against ccache with nginx: ${both('shared hits, elapsed (peer: ccache with nginx)')}.`,
    `- **A rebuild from the local cache**, against ccache: ${both('local hits, elapsed (peer: ccache)')}.`,
    '',
    `With the mesh 30 ms away, one small edited C file takes ${ratio('cc', '30 ms: one edited file, under mesh make (peer: the compiler)')} × the time of plain make, or ${ratio('cc', '30 ms: one edited file, by default (peer: the compiler)')} × with \`mesh cc\` as a prefix. See [figures](docs/figures.md) for the method, the missed targets, and Rust, Bazel and Nix.`,
  ]
  return readme.replace(SUMMARY, `$1\n\n${lines.join('\n')}\n\n$2`)
}

function figureOf(subject: string, name: string): Figure {
  const figure = readFigures(subject)[name]
  if (figure === undefined) throw new Error(`bench/results has no figure ${subject}: ${name}`)
  return figure
}

/** Marks a target such as `≤ 2 s` if the figure misses it. A target without a comparison is an ideal, and stays unmarked. */
export function markedTarget(cell: string, { value, unit, peer, ratio }: Figure): string {
  const target = cell.replace(MISSED, '').trim()
  const [, comparison, amount = '', targetUnit, more] =
    /^([≤≥>]) ([\d,.]+)(?: (\S+))?( more)?$/.exec(target) ?? []
  if (comparison === undefined) return target
  const isRatio = targetUnit === '×' && !TIMES.test(unit) && ratio !== undefined
  const measured = isRatio
    ? ratio
    : (more === undefined ? value : value - Number(peer)) * (SCALES[unit] ?? 1)
  const bound = Number(amount.replaceAll(',', '')) * (SCALES[targetUnit ?? unit] ?? 1)
  const isMet = { '≤': measured <= bound, '≥': measured >= bound, '>': measured > bound }[
    comparison
  ]
  return isMet === true ? target : target + MISSED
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

function rewrite(file: string, change: (text: string) => string): void {
  const path = join(import.meta.dirname, '..', file)
  writeFileSync(path, change(readFileSync(path, 'utf8')))
}

if (import.meta.main) {
  rewrite('docs/figures.md', withFigures)
  rewrite('README.md', withSummary)
}
