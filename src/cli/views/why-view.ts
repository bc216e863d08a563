/** What `mesh why` prints: the reason, every requirement against every node, and what can be done. Pure. */
import type { JobWaitExplanation } from '../../wire/api/api.ts'
import { formatDuration, formatTimeLimit } from '../../base/units.ts'
import { dateTime, timeZoneNameAt } from '../../client/options/moment.ts'
import { displayWidth } from '../../base/display-width.ts'
import { padEnd, paint, printableLine, type Style } from '../../client/text/style.ts'
import { table } from '../../client/text/table.ts'
import { wrapWords } from '../../base/word-wrap.ts'
import { labelOf } from '../../views/why-table.ts'
import { requirementTableLines } from './requirement-table.ts'
import { lendingSections, whyNotLentText } from '../../views/lending.ts'
import { failureTimeOf, NODELESS } from '../../views/wait-limit.ts'
import { loadText } from '../../views/load.ts'

const BULLET = { first: '  - ', indent: '    ' }

export interface WhyViewOptions {
  readonly style: Style
  /** Terminal width; undefined disables wrapping. */
  readonly width?: number | undefined
  readonly onlyNode?: string | undefined
}

/** Number of spaces between a suggestion and its command or location. */
const ADVICE_GAP = 5

export function whyLines(why: JobWaitExplanation, options: WhyViewOptions): string[] {
  const { style, width, onlyNode } = options
  const sentence = (text: string, indent = ''): string[] =>
    width === undefined ? [text] : wrapWords(text, width, { first: '', indent })
  const lines = sentence(headline(why))
  if (why.load !== undefined) lines.push(...sentence(`It ${loadText(why.load)}.`))
  if (why.whyNotLent !== undefined)
    lines.push(...sentence(printableLine(whyNotLentText(why.whyNotLent)), '  '))
  for (const { title, items } of lendingSections(why.lending))
    lines.push(
      title,
      ...items.flatMap((item) =>
        width === undefined
          ? `${BULLET.first}${printableLine(item)}`
          : wrapWords(printableLine(item), width, BULLET),
      ),
    )
  const isWaiting = why.state === 'waiting'
  if (onlyNode !== undefined) {
    lines.push('', ...why.nodes.flatMap((node) => nodeLines(node, options)))
    lines.push(...why.nodes.map((node) => verdictLine(node)))
  } else if (isWaiting && why.nodes.length > 0 && showsMatrix(why)) {
    lines.push('', ...requirementTableLines(why, options), '')
    for (const note of why.notes ?? [])
      lines.push(...sentence(`  * ${printableLine(note)}`, '    '))
    if (typeof why.closest === 'string')
      lines.push(...sentence(`closest: ${printableLine(why.closest)}`, '  '))
  }
  if (why.unknown.length > 0)
    lines.push(
      ...sentence(
        `not known: what the nodes below ${why.unknown.map(printableLine).join(', ')} could do; ${why.unknown.length === 1 ? 'it has' : 'they have'} not answered (as of ${why.asOf})`,
        '  ',
      ),
    )
  lines.push(...adviceLines(why, width))
  const end = isWaiting ? endLine(why) : undefined
  if (end !== undefined) lines.push(...sentence(end, '  '))
  while (lines.at(-1) === '') lines.pop()
  return lines.map((line, at) => (at === 0 ? paint(style, 'strong', line) : line))
}

/** Formats the first line, such as `kernel-arm (j-4fz8) has waited 3m 12s: no node matches its requirements.` */
function headline(why: JobWaitExplanation): string {
  const summary = printableLine(why.summary)
  // The summary may end with the name of another job, so the id follows this one's.
  if (why.state !== 'waiting') return summary.replace(why.name, (name) => `${name} (${why.job})`)
  // Strip the job name from the daemon's summary, to avoid repeating it.
  const prefix = `${why.name} waits: `
  const reason = summary.startsWith(prefix) ? summary.slice(prefix.length) : summary
  const said =
    why.class === 'unsatisfiable' && typeof why.closest === 'string'
      ? 'no node matches its requirements'
      : reason
  return `${why.name} (${why.job}) has waited ${spaced(formatDuration(why.waitedMs))}: ${said}.`.replace(
    /\.\.$/,
    '.',
  )
}

/** Converts `3m12s` to `3m 12s`. */
const spaced = (duration: string): string => duration.replaceAll(/([a-z])(?=\d)/g, '$1 ')

const showsMatrix = (why: JobWaitExplanation): boolean =>
  !NODELESS.includes(why.class ?? '') || typeof why.closest === 'string'

/** Formats every requirement for one node, including the default requirements. */
function nodeLines(
  node: JobWaitExplanation['nodes'][number],
  { style, width }: WhyViewOptions,
): string[] {
  return table(
    [
      {
        header: 'requirement',
        cell: (verdict: (typeof node.verdicts)[number]) => verdict.requirement,
      },
      { header: 'asked', cell: ({ want }) => want },
      {
        header: `${printableLine(node.node)} has`,
        cell: ({ requirement, have, brief }) =>
          requirement === 'state' && brief?.startsWith('busy') === true
            ? `${have}, ${brief}`
            : have,
      },
      {
        header: '',
        cell: ({ ok, permanent, cross }) =>
          ok ? 'yes' : cross === undefined ? (permanent ? 'NO' : 'no') : 'no*',
      },
    ],
    node.verdicts,
    { style, width: width === undefined ? undefined : width - 2 },
  ).map((line) => `  ${line}`)
}

function verdictLine({ node, verdicts }: JobWaitExplanation['nodes'][number]): string {
  const failing = verdicts.filter(({ ok }) => !ok)
  const name = printableLine(node)
  if (failing.length === 0) return `${name} matches, and has free capacity for it now.`
  const isPermanent = failing.some(({ permanent }) => permanent)
  const isShown = ({ permanent }: (typeof failing)[number]): boolean => permanent || !isPermanent
  const labels = failing
    .filter(isShown)
    .map((verdict) =>
      verdict.requirement === 'state'
        ? (verdict.brief ?? verdict.have)
        : printableLine(labelOf(verdict)),
    )
  return isPermanent
    ? `${name} fails ${labels.length} of ${verdicts.length} (${labels.map(printableLine).join('; ')}). This cannot change by waiting.`
    : `${name} matches, but not now (${labels.map(printableLine).join('; ')}).`
}

/** Formats suggestions with their commands alongside, or below them on a narrow terminal. */
function adviceLines(why: JobWaitExplanation, width: number | undefined): string[] {
  const advice = why.advice ?? why.fixes.map((text) => ({ text, how: '' }))
  if (advice.length === 0) return []
  const rows = advice.map(({ text, how }) => ({
    text: printableLine(text),
    how: printableLine(how),
  }))
  const left = Math.max(...rows.map(({ text, how }) => (how === '' ? 0 : displayWidth(text))))
  const most = Math.max(...rows.map(({ how }) => displayWidth(how)))
  const isWide = width === undefined || 4 + left + ADVICE_GAP + most <= width
  return [
    'You can:',
    ...rows.flatMap(({ text, how }) => {
      if (how === '') return width === undefined ? [`  - ${text}`] : wrapWords(text, width, BULLET)
      return isWide
        ? [`  - ${padEnd(text, left + ADVICE_GAP)}${how}`]
        : [...wrapWords(text, width, BULLET), `      ${how}`]
    }),
  ]
}

/** Says when the job will hit its wait limit, for reasons that may never clear on their own. */
function endLine(why: JobWaitExplanation): string | undefined {
  const { class: reason, waitLimitMs, asOf } = why
  const failsAt = failureTimeOf(why)
  if (failsAt === undefined) return undefined
  const limit = waitLimitMs === undefined ? '' : ` (wait limit ${formatTimeLimit(waitLimitMs)})`
  const hint = reason === 'unsatisfiable' ? ' To fail at once next time: mesh submit --no-wait' : ''
  return `It fails automatically on ${weekday(failsAt, asOf)}${limit}.${hint}`
}

const DAYS = ['Sun', 'Mon', 'Tue', 'Wed', 'Thu', 'Fri', 'Sat'] as const
/** Formats a time as `Mon 11:12 CET`, using the date instead of the weekday if it is 6 or more days away. */
function weekday(iso: string, asOf: string): string {
  const at = Date.parse(iso)
  const [date, time] = dateTime(at).split(' ')
  const isNear = at - Date.parse(asOf) < 6 * 24 * 3_600_000
  return `${isNear ? DAYS[new Date(at).getDay()] : date} ${time} ${timeZoneNameAt(at)}`
}
