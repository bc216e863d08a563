/** Writes the newest results of `npm run bench` into the tables of docs/figures.md, and into README.md. */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { readFigures } from '../bench/report.ts'
import type { Figure } from '../bench/subject.ts'

const SUMMARY = /(<!-- npm run figures -->).*(<!-- end of figures -->)/s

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
  const ratio = (subject: string, name: string): string => {
    const { ratio: value } = figureOf(subject, name)
    if (value === undefined) throw new Error(`${subject}: ${name} was measured without its peer`)
    return `${value.toFixed(2)} ×`
  }
  const sharedHits = (project: string): string =>
    ratio('large', `${project}: shared hits, elapsed (peer: ccache with nginx)`)
  const lines = [
    `- **Large C builds gain, if you have spare machines.** A clean kernel build costs the laptop ${ratio('large', "tinyconfig: misses, the laptop's CPU time (peer: ccache)")} the CPU time of a local one. For a part of the kernel, that is ${ratio('large', "linux: misses, the laptop's CPU time (peer: distcc)")} the CPU time that distcc needs there.`,
    `- **cargo gains from the cache and from spare machines.** A cached build of ripgrep takes ${ratio('rust', 'cached (peer: sccache)')} the time of sccache's local cache (measured with 0.2), and a clean one costs the laptop ${ratio('rust', 'cold, CPU time of the developer (peer: cargo alone)')} the CPU time of cargo alone. Without more CPUs it loses: a clean build takes ${ratio('rust', 'cold (peer: cargo alone)')} as long, and one after an edit ${ratio('rust', 'edit of one crate (peer: cargo alone)')}.`,
    `- **If you only need a C or C++ cache on a LAN, ccache is faster.** A build from a colleague's results takes ${sharedHits('linux')} its time for a part of Linux, and ${sharedHits('llvm')} for a part of LLVM.`,
    `- **Tiny jobs lose.** One edited C file takes ${ratio('cc', '30 ms: one edited file, under mesh make (peer: the compiler)')} the time of plain make with the mesh 30 ms away, and an empty Bazel action ${ratio('bazel', 'an action, each (peer: without a mesh)')} that of a local one.`,
  ]
  return readme.replace(SUMMARY, `$1\n\n${lines.join('\n')}\n\n$2`)
}

function figureOf(subject: string, name: string): Figure {
  const figure = readFigures(subject)[name]
  if (figure === undefined) throw new Error(`bench/results has no figure ${subject}: ${name}`)
  return figure
}

/** Returns the cells for mesh, its peer and their ratio. A loss is bold: a lower rate, or more of anything else. */
export function cellsOf({ value, unit, peer, ratio }: Figure): string[] {
  const own = `${digits(value)} ${unit}`
  if (typeof peer !== 'number' || ratio === undefined) return [own, '', '']
  const isLoss = unit.endsWith('/s') ? ratio < 1 : ratio > 1
  const times = `${digits(ratio)} ×`
  return [own, `${digits(peer)} ${unit}`, isLoss ? `**${times}**` : times]
}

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
