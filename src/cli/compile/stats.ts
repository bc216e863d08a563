/** The statistics of a build for a terminal: `mesh cc --stats`, and the summary of `mesh with`. Pure. */
import { formatDuration, listSome, plural } from '../../base/units.ts'
import type { Reasons } from '../../wire/build-report.ts'
import { bar } from '../text/bars.ts'
import { printableLine, type Style } from '../text/style.ts'
import { table, type TableOptions } from '../text/table.ts'
import type { BuildStats } from './build/build-log.ts'

const BAR_COLUMNS = 24
const FILES_NAMED = 3
const OUTCOMES = [
  ['localHit', 'local cache hits'],
  ['remoteHit', 'remote cache hits'],
  ['remote', 'compiled on the mesh'],
  ['local', 'compiled locally'],
  ['failed', 'failed'],
] as const

export const totalOf = ({ counts }: BuildStats): number =>
  Object.values(counts).reduce((sum, count) => sum + count, 0)

/** `rowsMax` bounds each of the lists. */
export function statsLines(stats: BuildStats, options: TableOptions, rowsMax: number): string[] {
  const { name, requests, misses, local, slowest, failed } = stats
  const where = requests.length === 0 ? '' : ` (${requests.join(', ')})`
  const sections = [
    [
      `${printableLine(name)}: ${plural(totalOf(stats), 'compile')}${where}`,
      ...chartOf(stats, options.style),
    ],
    reasonLines('CACHE MISS', misses, options, rowsMax),
    reasonLines('COMPILED LOCALLY', local, options, rowsMax),
    slowest.length === 0
      ? []
      : table(
          [
            { header: 'TIME', cell: ({ ms }) => formatDuration(ms), align: 'right' },
            { header: 'NODE', cell: ({ node }) => node ?? '(local)' },
            { header: 'SLOWEST FILES', cell: ({ file }) => file },
          ],
          slowest.slice(0, rowsMax),
          options,
        ),
    failed.length === 0 ? [] : [`failed: ${printableLine(listSome(failed))}`],
  ].filter((lines) => lines.length > 0)
  return sections.flatMap((lines, at) => (at === 0 ? lines : ['', ...lines]))
}

function chartOf(stats: BuildStats, style: Style): string[] {
  const total = totalOf(stats)
  const width = Math.max(...OUTCOMES.map(([, label]) => label.length))
  return OUTCOMES.filter(([outcome]) => stats.counts[outcome] > 0).map(([outcome, label]) => {
    const count = stats.counts[outcome]
    const figures = `${String(count).padStart(String(total).length)} ${`${Math.round((100 * count) / total)}%`.padStart(4)}`
    return `  ${label.padEnd(width)}  ${bar(style, count, total, BAR_COLUMNS)}  ${figures}`
  })
}

function reasonLines(
  header: string,
  reasons: Reasons,
  options: TableOptions,
  rowsMax: number,
): string[] {
  if (reasons.length === 0) return []
  const examplesOf = ({ files, count }: Reasons[number]): string =>
    files.slice(0, FILES_NAMED).join(' ') + (count > FILES_NAMED ? ' ...' : '')
  const lines = table(
    [
      { header: 'FILES', cell: ({ count }) => String(count), align: 'right' },
      { header, cell: ({ reason }) => reason },
      { header: 'FOR EXAMPLE', cell: examplesOf, spare: 1 },
    ],
    reasons.slice(0, rowsMax),
    options,
  )
  const more = reasons.length - rowsMax
  return more > 0
    ? [...lines, `and ${plural(more, 'other reason')}: mesh cc --stats --json`]
    : lines
}
