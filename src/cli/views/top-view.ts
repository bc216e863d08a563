/**
 * Renders `mesh top` as lines, for a terminal of a given size or for a pipe. Pure.
 *
 * Sections are in order of importance: problems, nodes, running jobs, wait reasons, usage by user. When rows are short,
 * the longest sections are truncated first and say how much they omit.
 */
import { BLOCKING_WAIT_REASONS, type TopSnapshot } from '../../wire/api/api.ts'
import { formatDuration, plural } from '../../base/units.ts'
import { timeOfDay, timeZoneNameAt } from '../../client/options/moment.ts'
import {
  isLostOrBroken,
  cpuRestrictionNote,
  lentNote,
  shortPeerId,
  NODE_STATE_SORT_ORDER,
} from './node-views.ts'
import { jobDisplayName } from './query-views.ts'
import { bar, sparkline } from '../../client/text/bars.ts'
import { paint, printableLine, truncate, type Style } from '../../client/text/style.ts'
import { table } from '../../client/text/table.ts'

/** Number of CPU usage samples kept for the chart. */
export const CPU_HISTORY_SAMPLES_MAX = 60
const BAR_WIDTH = 16

export interface TopOptions {
  readonly style: Style
  /** Terminal width; undefined disables truncation. */
  readonly width: number | undefined
  /** Terminal height; undefined shows all rows. */
  readonly height: number | undefined
  /** Up to CPU_HISTORY_SAMPLES_MAX samples of the busy CPU count, oldest first. */
  readonly history: readonly number[]
  /** The error of the last refresh, if the displayed data is stale. */
  readonly stale: string | undefined
  /** The last line on a terminal. */
  readonly footer: string | undefined
}

interface Section {
  readonly title: string
  /** The table's lines, starting with its header. */
  readonly lines: readonly string[]
}

export function topLines(top: TopSnapshot, options: TopOptions): string[] {
  const { style, width } = options
  const cut = (line: string): string => (width === undefined ? line : truncate(style, line, width))
  const head = [...headLines(top, options).map(cut)]
  if (options.stale !== undefined)
    head.push(paint(style, 'bad', cut(`! ${printableLine(options.stale)}`)))
  const problems = problemLines(top)
  const sections: Section[] = [
    { title: '', lines: nodeSection(top, options) },
    { title: 'running', lines: runningSection(top, options) },
    { title: 'waiting', lines: waitingSection(top, options) },
    { title: 'users', lines: userSection(top, options) },
  ].filter(({ lines }) => lines.length > 1)
  const footer = options.footer === undefined ? [] : [paint(style, 'dim', cut(options.footer))]
  const rows =
    options.height === undefined ? Infinity : options.height - head.length - footer.length
  const shownProblems = problems.slice(0, Math.max(1, Math.floor(rows / 4)))
  const lines = [
    ...head,
    ...shownProblems.map((line) => paint(style, 'warn', cut(`! ${line}`))),
    ...laidOut(sections, rows - shownProblems.length, { style, cut }),
  ]
  const filler =
    options.height === undefined || footer.length === 0
      ? []
      : Array.from({ length: Math.max(0, options.height - lines.length - 1) }, () => '')
  return [...lines, ...filler, ...footer].slice(0, options.height)
}

function headLines(top: TopSnapshot, { style, history }: TopOptions): string[] {
  const { at, name, totals } = top
  const lent = top.nodes.reduce((sum, { lentCpus = 0 }) => sum + lentCpus, 0)
  const { cpus, jobs, requests, perSecond } = totals
  const states = Object.entries(totals.nodes).filter(([, count]) => count > 0)
  const nodes = states.reduce((sum, [, count]) => sum + count, 0)
  const rate =
    perSecond === undefined
      ? ''
      : `  ${perSecond.started.toFixed(1)} started/s, ${perSecond.ended.toFixed(1)} ended/s`
  const chart = sparkline(style, history, cpus.total)
  return [
    `mesh top  ${printableLine(name)}  ${timeOfDay(Date.parse(at))} ${timeZoneNameAt(Date.parse(at))}  ${plural(nodes, 'node')}: ${states.map(([state, count]) => `${count} ${state}`).join(', ')}`,
    `cpus   ${bar(style, cpus.busy, cpus.total, BAR_WIDTH)} ${cpus.busy}/${cpus.total}${lent === 0 ? '' : `, ${lent} more lent`}${chart === '' ? '' : `  ${chart}`}`,
    `queue  ${jobs.running} running, ${jobs.waiting} waiting, ${plural(requests.active, 'active request')}${rate}`,
  ]
}

/** Lists lost, broken and quarantined nodes, and jobs that could not start even on an idle node. */
function problemLines({ nodes, waiting }: TopSnapshot): string[] {
  const bad = nodes.filter(({ state }) => isLostOrBroken({ state }) || state === 'quarantined')
  return [
    ...bad.map(
      ({ name, state, note }) =>
        `${printableLine(name)} is ${state}${note === '' ? '' : `: ${printableLine(note)}`}`,
    ),
    ...waiting
      .filter((reason) => BLOCKING_WAIT_REASONS.has(reason.class))
      .map(
        ({ count, oldestMs, text }) =>
          `${plural(count, 'job')} cannot start (${formatDuration(oldestMs)}): ${printableLine(text)}`,
      ),
  ]
}

function nodeSection({ nodes }: TopSnapshot, options: TopOptions): string[] {
  const { style } = options
  const names = nodes.map(({ name }) => name)
  return table(
    [
      {
        header: 'NODE',
        cell: ({ name, peerId }) =>
          names.indexOf(name) === names.lastIndexOf(name)
            ? name
            : `${name} (${shortPeerId(peerId)})`,
      },
      { header: 'STATE', cell: ({ state }) => state },
      {
        header: 'CPUS',
        align: 'right',
        cell: ({ state, busy, cpus }) => `${isLostOrBroken({ state }) ? '-' : busy}/${cpus}`,
      },
      {
        header: 'BUSY',
        spare: 1,
        cell: ({ state, busy, cpus }) =>
          isLostOrBroken({ state }) ? '' : bar(style, busy, cpus, BAR_WIDTH),
      },
      { header: 'JOBS', align: 'right', cell: ({ running }) => String(running) },
      {
        header: 'NOTE',
        cell: ({ state, note, policy, lentCpus }) =>
          [
            ...(note === '' ? [] : [note]),
            ...(isLostOrBroken({ state }) ? [] : cpuRestrictionNote(policy)),
            ...lentNote({ lentCpus }),
          ].join('; '),
      },
    ],
    nodes.toSorted(
      (a, b) =>
        NODE_STATE_SORT_ORDER[a.state] - NODE_STATE_SORT_ORDER[b.state] ||
        b.busy - a.busy ||
        (a.name < b.name ? -1 : 1),
    ),
    options,
  )
}

function runningSection({ running }: TopSnapshot, options: TopOptions): string[] {
  return table(
    [
      { header: 'RUNNING', cell: ({ job }) => job },
      { header: 'NAME', cell: ({ name }) => jobDisplayName(options, name) },
      { header: 'PHASE', spare: 1, cell: ({ phase }) => phase },
      { header: 'TIME', align: 'right', cell: ({ forMs }) => formatDuration(forMs) },
      {
        header: 'OF',
        align: 'right',
        cell: ({ estimateMs }) => (estimateMs === null ? '' : `~${formatDuration(estimateMs)}`),
      },
      { header: 'NODE', cell: ({ node }) => node },
      { header: 'BY', spare: 2, cell: ({ user }) => user },
    ],
    running,
    options,
  )
}

function waitingSection({ waiting }: TopSnapshot, options: TopOptions): string[] {
  return table(
    [
      { header: 'WAITING', align: 'right', cell: ({ count }) => String(count) },
      { header: 'OLDEST', align: 'right', cell: ({ oldestMs }) => formatDuration(oldestMs) },
      { header: 'WHY', cell: ({ text }) => text },
    ],
    waiting,
    options,
  )
}

function userSection({ users }: TopSnapshot, options: TopOptions): string[] {
  const whole = users.reduce((sum, { runningCpus }) => sum + runningCpus, 0)
  return table(
    [
      { header: 'USER', cell: ({ user }) => user },
      { header: 'GROUP', spare: 2, cell: ({ group }) => group },
      { header: 'CPUS', align: 'right', cell: ({ runningCpus }) => String(round(runningCpus)) },
      {
        header: 'SHARE',
        align: 'right',
        cell: ({ runningCpus }) =>
          whole === 0 ? '-' : `${Math.round((100 * runningCpus) / whole)} %`,
      },
      { header: 'USED', align: 'right', cell: ({ usedCpuMs }) => formatDuration(usedCpuMs) },
      { header: 'WEIGHT', align: 'right', spare: 3, cell: ({ weight }) => String(round(weight)) },
      { header: 'SCORE', align: 'right', spare: 1, cell: ({ score }) => score.toFixed(2) },
    ],
    users,
    options,
  )
}

const round = (value: number): number => Number(value.toFixed(1))

/** Fits the sections into `rows` rows, with a blank line before each. */
function laidOut(
  sections: readonly Section[],
  rows: number,
  { style, cut }: { readonly style: Style; readonly cut: (line: string) => string },
): string[] {
  const budget = rowsOf(
    sections.map(({ lines }) => lines.length),
    rows - sections.length,
  )
  return sections.flatMap(({ title, lines }, at) => {
    const most = budget[at] ?? 0
    if (most < 2) return []
    const left = lines.length - most
    const shown = left <= 0 ? lines : lines.slice(0, most - 1)
    const [head = '', ...rest] = shown
    return [
      '',
      paint(style, 'strong', head),
      ...rest,
      ...(left <= 0 ? [] : [cut(`  ${left + 1} more${title === '' ? '' : ` ${title}`}`)]),
    ]
  })
}

/** Allocates rows round-robin, so that long sections get the rows that short sections do not need. */
function rowsOf(wanted: readonly number[], rows: number): number[] {
  const given = wanted.map(() => 0)
  let left = Math.max(0, rows)
  for (let isServed = true; isServed && left > 0;) {
    isServed = false
    for (const [at, want] of wanted.entries()) {
      const has = given[at] ?? 0
      if (has >= want || left === 0) continue
      given[at] = has + 1
      left -= 1
      isServed = true
    }
  }
  return given
}
