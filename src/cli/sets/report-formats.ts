/** Writes the packages of a request as Markdown for a pull request, and as JUnit XML. Names and logs stay text in both. */
import { formatDuration, plural } from '../../base/units.ts'
import { printableLine, stripControlSequences } from '../../client/text/style.ts'
import type { RequestView } from '../../wire/api/api.ts'
import type { Change, Comparison, PackageCounts, PackageRow } from '../../wire/api/sets.ts'
import { CHANGE_KINDS, comparisonTitle, countsText } from '../../views/sets.ts'

/** GitHub takes 65,536 characters in a comment. */
const MARKDOWN_CHARS_MAX = 60_000
const LISTED_MAX = 50
const TAIL_LINES = 20
const TAIL_CHARS = 2_000

export interface PackageReport {
  readonly request: RequestView
  readonly packages: readonly PackageRow[]
  readonly comparison: Comparison | undefined
}

/** A fence is longer than each run of backticks in its text. */
const fenceFor = (text: string, lengthMin: number): string =>
  '`'.repeat(Math.max(lengthMin, ...[...text.matchAll(/`+/g)].map(([run]) => run.length + 1)))

/** In a code span, nothing is a link, a mention or HTML. */
function code(text: string): string {
  const line = printableLine(text)
  const fence = fenceFor(line, 1)
  return fence.length === 1 ? `\`${line}\`` : `${fence} ${line} ${fence}`
}

const entryOf = ({ name, version, blocks }: Change): string =>
  `- ${code(version === null ? name : `${name} ${version}`)}${blocks > 0 ? `, which blocks ${blocks}` : ''}`

function section(title: string, entries: readonly Change[], count = entries.length): string[] {
  if (count === 0) return []
  const more = count > LISTED_MAX ? [`- and ${count - LISTED_MAX} more`] : []
  const lines = [...entries.slice(0, LISTED_MAX).map(entryOf), ...more]
  return [`### ${title.charAt(0).toUpperCase()}${title.slice(1)} (${count})`, lines.join('\n')]
}

function logBlock({ name, failure, job }: PackageRow): string {
  const { code: errorCode = '', message = '', logTail = '' } = failure ?? {}
  const lines = stripControlSequences(logTail)
    .trimEnd()
    .split(/\r\n?|\n/)
    .slice(-TAIL_LINES)
  const text = [lines.join('\n').slice(-TAIL_CHARS), printableLine(`${errorCode}: ${message}`)]
    .filter(Boolean)
    .join('\n')
    .toWellFormed()
  const fence = fenceFor(text, 3)
  const hint = job === null ? '' : ` (${code(`mesh logs ${job}`)})`
  return `${code(name)}${hint}\n\n${fence}text\n${text}\n${fence}`
}

function verdictOf({ newlyFailing, newlyBlocked, unknown }: PackageCounts): string[] {
  if (newlyBlocked > 0) return [`**A failure newly blocks ${plural(newlyBlocked, 'package')}.**`]
  return newlyFailing + unknown === 0 ? ['**Nothing is newly broken.**'] : []
}

export function markdownOf({ request, packages, comparison }: PackageReport): string {
  const having = (outcome: PackageRow['outcome']): PackageRow[] =>
    packages.filter((one) => one.outcome === outcome)
  const [failed, unknown] = [having('failed'), having('unknown')]
  const counts = {
    total: packages.length,
    succeeded: having('succeeded').length,
    failed: failed.length,
    blocked: having('blocked').length,
    unknown: unknown.length,
  }
  const isCompared = comparison !== undefined && request.state !== 'cancelled'
  const title = comparison
    ? `, ${comparisonTitle({ ...comparison, set: code(comparison.set) })}`
    : ''
  const blocks = [
    `## ${code(request.name)}: ${request.state}`,
    `${countsText(counts)}. The request ${code(request.id)} took ${formatDuration(request.wallMs)}${title}.`,
    ...(isCompared ? verdictOf(comparison.counts) : []),
    ...(isCompared
      ? CHANGE_KINDS.flatMap(([kind, label]) =>
          section(label, comparison.changes[kind], comparison.counts[kind]),
        )
      : section('failed', failed)),
    ...section('without a verdict', unknown),
  ]
  const old = new Set(isCompared ? comparison.changes.stillFailing.map(({ name }) => name) : [])
  const logs = packages.filter(({ name, failure }) => failure !== undefined && !old.has(name))
  if (logs.length > 0) blocks.push('### Logs')
  let chars = blocks.join('\n\n').length
  for (const [at, row] of logs.entries()) {
    const block = logBlock(row)
    chars += block.length + 2
    if (chars > MARKDOWN_CHARS_MAX) {
      blocks.push(`${logs.length - at} more: ${code(`mesh logs ${request.id} --failed`)}`)
      break
    }
    blocks.push(block)
  }
  return `${blocks.join('\n\n')}\n`
}

/** XML 1.0 has no way to write most control characters. */
const xml = (text: string): string =>
  stripControlSequences(text)
    .replaceAll(/[^\t\n\r\u0020-\uD7FF\uE000-\uFFFD\u{10000}-\u{10FFFF}]/gu, '\uFFFD')
    .replaceAll(/[&<>"'\r]/g, (character) => `&#${character.codePointAt(0)};`)

const seconds = (ms: number | null): string => ((ms ?? 0) / 1000).toFixed(3)

function verdictElementOf({ outcome, failure, blocks, blockedBy }: PackageRow): string {
  if (outcome === 'succeeded') return ''
  if (failure === undefined)
    return `<skipped message="${xml(blockedBy === undefined ? 'not built' : `blocked by ${blockedBy}`)}"/>`
  const element = outcome === 'failed' ? 'failure' : 'error'
  const message = `${failure.message}${blocks > 0 ? `; it blocks ${blocks}` : ''}`
  return `<${element} type="${xml(failure.code)}" message="${xml(printableLine(message))}">${xml(failure.logTail ?? '')}</${element}>`
}

/** A test case has no version in its name, so that a CI system follows it across versions. */
export function junitOf({ request, packages, comparison }: PackageReport): string {
  const suite = xml(printableLine(comparison?.set ?? request.name))
  const unbuilt = packages.filter(({ outcome }) => outcome !== 'succeeded')
  const failures = unbuilt.filter(({ outcome }) => outcome === 'failed').length
  const skipped = unbuilt.filter(({ failure }) => failure === undefined).length
  const totals = `tests="${packages.length}" failures="${failures}" errors="${unbuilt.length - failures - skipped}" skipped="${skipped}" time="${seconds(request.wallMs)}"`
  const cases = packages.map(
    (row) =>
      `    <testcase classname="${suite}" name="${xml(printableLine(row.name))}" time="${seconds(row.cached ? 0 : row.durationMs)}">${verdictElementOf(row)}</testcase>`,
  )
  return [
    '<?xml version="1.0" encoding="UTF-8"?>',
    `<testsuites ${totals}>`,
    `  <testsuite name="${suite}" ${totals} timestamp="${xml(request.submittedAt.slice(0, 19))}">`,
    ...cases,
    '  </testsuite>',
    '</testsuites>\n',
  ].join('\n')
}
