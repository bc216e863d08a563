/** The statistics of a build for a terminal: `mesh cc --stats`, and the summary of `mesh with`. Pure. */
import { quoteIfNeeded } from '../../base/quote.ts'
import { formatDuration, formatTruncatedList, plural } from '../../base/units.ts'
import {
  localTitleOf,
  outcomesText,
  percentOf,
  reportedGroupsOf,
  totalsText,
} from '../../views/build.ts'
import { assessBuild, limitBars, timeBars, type TimeBar } from '../../views/build-assessment.ts'
import type { BuildVerdict } from '../../wire/jobs/build-details.ts'
import type { ReasonCounts } from '../../wire/jobs/build-report.ts'
import { bar } from '../../client/text/bars.ts'
import { printableLine, type Style } from '../../client/text/style.ts'
import { table, type TableOptions } from '../../client/text/table.ts'
import { wrapWords } from '../../base/word-wrap.ts'
import { CHECKOUT_FILE, MAP_SETTING, MAPPED_TOP, UNMAPPED } from '../local/path-map.ts'
import { isByChoice, isUsual } from '../local/local-reason.ts'
import type { BuildStats } from './build-log.ts'

const LABEL_COLUMNS = 20
const BAR_COLUMNS = 24
const TEXT_COLUMNS = 100
const FILES_NAMED = 3
const SUMMARY_ROWS_MAX = 3
const LONG_BUILD_MS = 10_000
const ALL_STATS = 'mesh cc --stats --json'

export const compileCountOf = ({ counts }: BuildStats): number =>
  Object.values(counts).reduce((sum, count) => sum + count, 0)

/** Formats the statistics. Each list has at most `rowsMax` rows; `command` is suggested for seeing the rest. */
export function statsLines(
  stats: BuildStats,
  options: TableOptions,
  rowsMax: number,
  command = ALL_STATS,
): string[] {
  const { misses, local, tied = [], slowest } = stats
  return joined([
    chartOf(stats, options.style),
    reasonLines('CACHE MISS', misses, options, { rowsMax, command }),
    reasonLines(localTitleOf(stats).toUpperCase(), local, options, { rowsMax, command }),
    reasonLines('TIED TO THIS PATH BY', tied, options, { rowsMax, command }),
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
    timingLines(stats, options, { showsLimits: true }),
    sharingLines(stats, options),
    residentLines(stats),
    failedLines(stats),
  ])
}

/** What `mesh with` prints: one line, or tables if the build was long or has fallen back. */
export function summaryLines(
  stats: BuildStats,
  options: TableOptions,
  { verdict, url }: { readonly verdict: BuildVerdict; readonly url: string | null },
): string[] {
  const link = url === null ? [] : ['', `this build: ${url}`]
  if (compileCountOf(stats) === 0) return link
  if (stats.fallbacks !== undefined || (stats.timing?.elapsedMs ?? 0) >= LONG_BUILD_MS)
    return ['', ...tableLines(stats, options, verdict), ...link]
  const groups = reportedGroupsOf(stats)
  const outcomeTexts = groups.map(
    ({ noun, outcomes }) => `${groups.length > 1 ? `${noun}s: ` : ''}${outcomesText(outcomes)}`,
  )
  // The user has asked for tests on the mesh, so any reason against that is news.
  const unusual = stats.tests
    ? (stats.local.find(({ id }) => !isUsual(id)) ?? stats.local[0])
    : stats.local.find(({ id }) => stats.counts.local > 0 && !isUsual(id))
  const reason =
    unusual &&
    (stats.local.length > 1 && stats.tests
      ? `${unusual.count} because ${unusual.reason}`
      : unusual.reason)
  const time = stats.timing ? ` in ${formatDuration(stats.timing.elapsedMs)}` : ''
  const total = totalsText(groups, 'total')
  const line = `${stats.name}: ${total}${time}: ${outcomeTexts.join('; ')}${reason === undefined ? '' : ` (${reason})`}`
  const end = verdict.state === 'done' ? [] : [...failedLines(stats), verdict.text]
  return [printableLine([line, ...residentLines(stats), ...end, ...link.slice(1)].join('; '))]
}

/** After a failure, these must not push the compiler's error off the screen. */
function tableLines(stats: BuildStats, options: TableOptions, verdict: BuildVerdict): string[] {
  const chart = chartOf(stats, options.style)
  const unusual = (header: string, reasons: ReasonCounts, areUsual: boolean): string[] =>
    areUsual && !stats.tests
      ? []
      : reasonLines(header, reasons, options, { rowsMax: SUMMARY_ROWS_MAX, command: ALL_STATS })
  const local = unusual(
    localTitleOf(stats).toUpperCase(),
    stats.local,
    stats.local.every(({ id }) => isUsual(id)),
  )
  if (verdict.state !== 'done')
    return joined([chart, local, residentLines(stats), [...failedLines(stats), verdict.text]])
  // The build has succeeded, so it has expected any compile that failed.
  return joined([
    chart,
    unusual(
      'CACHE MISS',
      stats.misses,
      stats.misses.every(({ id }) => id === 'firstCompile'),
    ),
    local,
    timingLines(stats, options, { showsLimits: false }),
    sharingLines(stats, options),
    residentLines(stats),
  ])
}

const residentLines = ({ noResident }: BuildStats): string[] =>
  noResident === undefined ? [] : [`no resident process: ${printableLine(noResident)}`]

const joined = (sections: readonly string[][]): string[] =>
  sections.filter((lines) => lines.length > 0).flatMap((lines, at) => (at ? ['', ...lines] : lines))

function failedLines({ failed, failedOnWorkers = [] }: BuildStats): string[] {
  const nodes = new Map(failedOnWorkers.map(({ test, node }) => [test, node]))
  const names = failed.map((name) => (nodes.has(name) ? `${name} (on ${nodes.get(name)})` : name))
  return names.length === 0 ? [] : [`failed: ${printableLine(formatTruncatedList(names))}`]
}

function chartOf(stats: BuildStats, style: Style): string[] {
  const { name, requests } = stats
  const groups = reportedGroupsOf(stats)
  const where = requests.length === 0 ? '' : ` (${requests.join(', ')})`
  const width = String(compileCountOf(stats)).length
  const bars = groups.flatMap(({ noun, total, outcomes }) => [
    ...(groups.length > 1 ? [plural(total, noun)] : []),
    ...outcomes.map(({ label, count }) => {
      const figures = `${String(count).padStart(width)} ${percentOf(count, total).padStart(4)}`
      return `  ${label.padEnd(LABEL_COLUMNS)}  ${bar(style, count, total, BAR_COLUMNS)}  ${figures}`
    }),
  ])
  return [`${printableLine(name)}: ${totalsText(groups, 'total')}${where}`, ...bars]
}

function timingLines(
  stats: BuildStats,
  { style, width = TEXT_COLUMNS }: TableOptions,
  { showsLimits }: { readonly showsLimits: boolean },
): string[] {
  const { timing } = stats
  if (timing === undefined) return []
  const { summary, limit, advice } = assessBuild(timing, stats)
  const section = (title: string, bars: readonly TimeBar[]): string[] => {
    const wholeMs = Math.max(timing.elapsedMs, ...bars.map(({ ms }) => ms))
    return [
      ...wrapWords(title, Math.min(width, TEXT_COLUMNS)),
      ...bars.map(
        ({ label, ms, text }) =>
          `  ${label.padEnd(LABEL_COLUMNS)}  ${bar(style, ms, wholeMs, BAR_COLUMNS)}  ${text}`,
      ),
    ]
  }
  const limits =
    advice === null ? [] : section(advice, showsLimits && limit !== null ? limitBars(timing) : [])
  return joined([section(summary, timeBars(timing, stats)), limits])
}

function sharingLines(stats: BuildStats, { style, width = TEXT_COLUMNS }: TableOptions): string[] {
  const { mappings = [], tied = [] } = stats
  // A private node has no team.
  const notes = style.isStandalone === true ? [] : sharingNotesOf(stats)
  const directories = mappings.filter(({ to }) => to === MAPPED_TOP).slice(0, 1)
  const forGdb = [
    ...directories.flatMap(({ from }) => ['-d', from]),
    ...mappings
      .filter(({ to }) => to !== MAPPED_TOP)
      .flatMap(({ from, to }) => ['-ex', `set substitute-path ${to} ${JSON.stringify(from)}`]),
  ]
  return [
    ...notes.flatMap((text) => wrapWords(printableLine(text), Math.min(width, TEXT_COLUMNS))),
    ...(notes.length > 0 && tied.some(({ id }) => id === UNMAPPED.id)
      ? [`  echo '${MAP_SETTING}' >${CHECKOUT_FILE}`]
      : []),
    ...(forGdb.length > 0
      ? [`To find the sources: ${printableLine(['gdb', ...forGdb].map(quoteIfNeeded).join(' '))}`]
      : []),
  ]
}

function sharingNotesOf({ unit, counts, tests, local, tied = [], requests }: BuildStats): string[] {
  if (unit === 'action' || requests.length === 0) return []
  const advice = local.some(({ id }) => isByChoice(id))
    ? ' MESH_CC_LOCAL_CPUS=0 uses no idle CPU.'
    : ''
  const { unmapped = [], other = [] } = Object.groupBy(tied, ({ id }) =>
    id === UNMAPPED.id ? 'unmapped' : 'other',
  )
  const subjectOf = (reasons: ReasonCounts): string =>
    `Other checkouts cannot use ${plural(
      reasons.reduce((sum, { count }) => sum + count, 0),
      'result',
    )}`
  const unshared = counts.local - (tests?.local ?? 0)
  return [
    unshared > 0 && `The team does not get ${plural(unshared, 'result')} compiled here.${advice}`,
    other.length > 0 &&
      `${subjectOf(other)}, ${other.length > 1 ? 'mostly ' : ''}because of ${other[0]?.reason}.`,
    unmapped.length > 0 &&
      `${subjectOf(unmapped)}. To share them, commit this file at the top of yours. It makes __FILE__ and debug paths relative, which breaks code that opens them (docs/compilers.md):`,
  ].filter((text) => text !== false)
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
      { header: 'COUNT', cell: ({ count }) => String(count), align: 'right' },
      { header, cell: ({ reason }) => reason },
      { header: 'FOR EXAMPLE', cell: examplesOf, spare: 1 },
    ],
    reasons.slice(0, rowsMax),
    options,
  )
  const more = reasons.length - rowsMax
  return more > 0 ? [...lines, `and ${plural(more, 'other reason')}: ${command}`] : lines
}
