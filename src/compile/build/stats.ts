/** The statistics of a build for a terminal: `mesh cc --stats`, and the summary of `mesh with`. Pure. */
import { formatDuration, formatTruncatedList, plural } from '../../base/units.ts'
import { reportedOutcomeCounts, percentOf, jobNounOf } from '../../views/build.ts'
import { assessBuild, limitBars, timeBars, type TimeBar } from '../../views/build-assessment.ts'
import type { BuildTiming, ReasonCounts } from '../../wire/jobs/build-report.ts'
import { bar } from '../../client/text/bars.ts'
import { printableLine, type Style } from '../../client/text/style.ts'
import { table, type TableOptions } from '../../client/text/table.ts'
import { wrap } from '../../client/text/wrap.ts'
import type { BuildStats } from './build-log.ts'

const LABEL_COLUMNS = 20
const BAR_COLUMNS = 24
const TEXT_COLUMNS = 100
const FILES_NAMED = 3

export const compileCountOf = ({ counts }: BuildStats): number =>
  Object.values(counts).reduce((sum, count) => sum + count, 0)

/** Formats the statistics. Each list has at most `rowsMax` rows; `command` is suggested for seeing the rest. */
export function statsLines(
  stats: BuildStats,
  options: TableOptions,
  rowsMax: number,
  command = 'mesh cc --stats --json',
): string[] {
  const { name, requests, misses, local, slowest, failed } = stats
  const where = requests.length === 0 ? '' : ` (${requests.join(', ')})`
  const sections = [
    [
      `${printableLine(name)}: ${plural(compileCountOf(stats), jobNounOf(stats))}${where}`,
      ...chartOf(stats, options.style),
    ],
    reasonLines('CACHE MISS', misses, options, { rowsMax, command }),
    reasonLines('COMPILED LOCALLY', local, options, { rowsMax, command }),
    slowest.length === 0
      ? []
      : table(
          [
            { header: 'TIME', cell: ({ ms }) => formatDuration(ms), align: 'right' },
            { header: 'NODE', cell: ({ node }) => node ?? '(local)' },
            {
              header: stats.unit === 'action' ? 'SLOWEST ACTIONS' : 'SLOWEST FILES',
              cell: ({ file }) => file,
            },
          ],
          slowest.slice(0, rowsMax),
          options,
        ),
    ...(stats.timing ? timingSections(stats.timing, options) : []),
    failed.length === 0 ? [] : [`failed: ${printableLine(formatTruncatedList(failed))}`],
  ].filter((lines) => lines.length > 0)
  return sections.flatMap((lines, at) => (at === 0 ? lines : ['', ...lines]))
}

function chartOf(stats: BuildStats, style: Style): string[] {
  const total = compileCountOf(stats)
  return reportedOutcomeCounts(stats).map(({ label, count }) => {
    const figures = `${String(count).padStart(String(total).length)} ${percentOf(count, total).padStart(4)}`
    return `  ${label.padEnd(LABEL_COLUMNS)}  ${bar(style, count, total, BAR_COLUMNS)}  ${figures}`
  })
}

function timingSections(
  timing: BuildTiming,
  { style, width = TEXT_COLUMNS }: TableOptions,
): string[][] {
  const { summary, advice } = assessBuild(timing)
  const section = (title: string, bars: readonly TimeBar[]): string[] => {
    const wholeMs = Math.max(timing.elapsedMs, ...bars.map(({ ms }) => ms))
    return [
      ...wrap(title, Math.min(width, TEXT_COLUMNS)),
      ...bars.map(
        ({ label, ms, text }) =>
          `  ${label.padEnd(LABEL_COLUMNS)}  ${bar(style, ms, wholeMs, BAR_COLUMNS)}  ${text}`,
      ),
    ]
  }
  return [
    section(summary, timeBars(timing)),
    advice === null ? [] : section(advice, limitBars(timing)),
  ]
}

function reasonLines(
  header: string,
  reasons: ReasonCounts,
  options: TableOptions,
  { rowsMax, command }: { readonly rowsMax: number; readonly command: string },
): string[] {
  if (reasons.length === 0) return []
  const examplesOf = ({ files, count }: ReasonCounts[number]): string =>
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
  return more > 0 ? [...lines, `and ${plural(more, 'other reason')}: ${command}`] : lines
}
