/** The output of `mesh cache`, and of `mesh token` for cache tokens. Pure. */
import { formatTimeLimit, formatSize, formatTruncatedList, plural } from '../../base/units.ts'
import {
  cacheRoleText,
  entryCountText,
  hitPercent,
  hitPercents,
  TIME_RANGE_LABELS,
  urlsOf,
} from '../../views/cache-traffic.ts'
import {
  TOKEN_SCOPES,
  type CacheChangeResponse,
  type CacheDetail,
  type CacheNodeView,
  type CacheTokenView,
  type CacheView,
  type TrafficSeries,
  type Traffic,
} from '../../wire/caches/caches.ts'
import { bar, sparkline } from '../../client/text/bars.ts'
import { paint, printableLine, statusSymbol, type Style } from '../../client/text/style.ts'
import { table, type Column } from '../../client/text/table.ts'
import { formatTimeLeft } from './member-views.ts'
import { formatAge, type ViewOptions } from './query-views.ts'

const BAR_COLUMNS = 10
/** Chart widths in columns, chosen to divide the number of samples in every time range. */
const CHART_COLUMNS = 24
const ROW_CHART_COLUMNS = 12
/** Maximum rows in the tables of tools, users and writers. `--json` has all rows. */
const ROWS_MAX = 12

const rateText = (traffic: Traffic): string => {
  const percent = hitPercent(traffic)
  return percent === null ? '-' : `${percent}%`
}

const number = <Row>(header: string, of: (row: Row) => number | string): Column<Row> => ({
  header,
  align: 'right',
  cell: (row) => String(of(row)),
})

export const cacheColumns = (style: Style): Column<CacheView>[] => [
  { header: 'CACHE', cell: ({ name }) => name },
  { header: 'USED', spare: 1, cell: (one) => bar(style, one.bytes, one.quotaBytes, BAR_COLUMNS) },
  number('SIZE', ({ bytes }) => formatSize(bytes)),
  number('QUOTA', ({ quotaBytes }) => formatSize(quotaBytes)),
  number('ENTRIES', ({ entries }) => entries),
  { ...number('MAX AGE', ({ ageMs }) => formatTimeLimit(ageMs)), spare: 2 },
  number('LOOKUPS/24H', ({ traffic }) => traffic.hits + traffic.misses),
  number('HIT RATE', ({ traffic }) => rateText(traffic)),
]

const limitsText = ({ quotaBytes, ageMs }: CacheView): string =>
  `up to ${formatSize(quotaBytes)}, and keeps an entry for ${formatTimeLimit(ageMs)} after its last use`

export function cacheCreatedLines({ cache }: CacheChangeResponse): string[] {
  const name = printableLine(cache.name)
  return [
    `created the cache ${name}: it holds ${limitsText(cache)}`,
    '',
    'Next steps:',
    `  a token that writes, for CI   mesh token pass --cache ${name} --write --name ci`,
    `  a token that only reads       mesh token pass --cache ${name}`,
    `  the settings of a build tool  mesh cache setup TOOL ${name}`,
    `  hit rate, size and writers    mesh cache show ${name}`,
    '',
    'TOOL is bazel, ccache, sccache, gradle, turbo, nx or go.',
  ]
}

export const cacheUpdatedLines = ({ cache }: CacheChangeResponse): string[] => [
  `the cache ${printableLine(cache.name)} holds ${limitsText(cache)}`,
]

const amountText = ({ entries, bytes }: Pick<CacheView, 'entries' | 'bytes'>): string =>
  `${entryCountText(entries)} (${formatSize(bytes)})`

export function cacheClearedLines({ cache, removed }: CacheChangeResponse): string[] {
  const what = removed === undefined ? 'the entries' : amountText(removed)
  const whose = removed?.writer === undefined ? '' : ` that ${printableLine(removed.writer)} wrote`
  return [`removed ${what}${whose} from the cache ${printableLine(cache.name)}`]
}

export const cacheRemovedLines = ({ cache, removed }: CacheChangeResponse): string[] => [
  `removed the cache ${printableLine(cache.name)} with ${amountText(removed ?? cache)}`,
]

/** Formats a warning about nodes that did not confirm a change. `meanwhile` describes their behaviour until then. */
export function unconfirmedNodesWarning(nodes: readonly string[], meanwhile: string): string[] {
  if (nodes.length === 0) return []
  const names = printableLine(formatTruncatedList(nodes, ROWS_MAX))
  return [
    `note: ${names} did not confirm this. Until a node reaches the root or another cache node again, ${meanwhile}`,
  ]
}

export const problemLines = (problems: readonly string[], style: Style): string[] =>
  problems.map(
    (text) => `${paint(style, 'warn', statusSymbol(style, 'notice'))} ${printableLine(text)}`,
  )

export function cacheLines(cache: CacheDetail, options: ViewOptions): string[] {
  const { style } = options
  const { history, bytes, quotaBytes } = cache
  const name = printableLine(cache.name)
  const { traffic } = history.all
  const lookups = traffic.hits + traffic.misses
  const span = `in the last ${TIME_RANGE_LABELS[history.span]}`
  const refused = traffic.refused === 0 ? '' : `, ${traffic.refused} refused`
  const sections = [
    [
      `${paint(style, 'strong', name)}  created ${formatAge(cache.createdAt, options)} ago by ${printableLine(cache.by)}, max age ${formatTimeLimit(cache.ageMs)}`,
      `  size      ${bar(style, bytes, quotaBytes, CHART_COLUMNS)}  ${formatSize(bytes)} of ${formatSize(quotaBytes)}, ${entryCountText(cache.entries)}`,
      ...(history.tools.length === 0
        ? [`  no tool has used it ${span}: mesh cache setup TOOL ${name}`]
        : [
            `  hit rate  ${bar(style, traffic.hits, lookups, CHART_COLUMNS)}  ${lookups === 0 ? 'no lookups' : `${rateText(traffic)} of ${plural(lookups, 'lookup')}`} ${span}`,
            `  traffic   ${formatSize(traffic.readBytes)} read, ${formatSize(traffic.writtenBytes)} written; ${plural(traffic.writes, 'write')}${refused}`,
          ]),
    ],
    history.tools.length === 0 ? [] : historyLines(history, style),
    seriesLines('TOOL', history.tools, options),
    seriesLines('USER', history.users, options),
    writerLines(cache, options),
    nodeLines(cache, options),
    problemLines(cache.problems, style),
  ]
  return sections
    .filter((lines) => lines.length > 0)
    .flatMap((lines, at) => (at === 0 ? lines : ['', ...lines]))
}

/** Splits `values` into at most `count` consecutive groups. */
function groupsOf<T>(values: readonly T[], count: number): T[][] {
  const size = Math.max(1, Math.ceil(values.length / count))
  return [...Map.groupBy(values, (_, at) => Math.floor(at / size)).values()]
}

const sumsOf = (values: readonly number[], count: number): number[] =>
  groupsOf(values, count).map((group) => group.reduce((sum, value) => sum + value, 0))

/** Draws a sparkline with a distinct mark for missing values, since the lowest bar means 0. */
const chart = (style: Style, values: readonly (number | null)[], top: number): string =>
  values
    .map((value) => (value === null ? (style.unicode ? '·' : ',') : sparkline(style, [value], top)))
    .join('')

const rateChart = (style: Style, { hits, misses }: TrafficSeries, columns: number): string =>
  chart(style, hitPercents({ hits: sumsOf(hits, columns), misses: sumsOf(misses, columns) }), 100)

function historyLines(
  { all, bytes, stepMs, span }: CacheDetail['history'],
  style: Style,
): string[] {
  const lookups = sumsOf(
    all.hits.map((hits, at) => hits + (all.misses[at] ?? 0)),
    CHART_COLUMNS,
  )
  const sizes = groupsOf(bytes, CHART_COLUMNS).map((group) => group.at(-1) ?? null)
  const [lookupsMax, bytesMax] = [Math.max(0, ...lookups), Math.max(0, ...sizes.map(Number))]
  const columnMs = stepMs * Math.ceil(all.hits.length / CHART_COLUMNS)
  const axis = `${`${TIME_RANGE_LABELS[span]} ago`.padEnd(lookups.length - 'now'.length)}now`
  return [
    `  hit rate  ${rateChart(style, all, CHART_COLUMNS)}  0 to 100%`,
    `  lookups   ${chart(
      style,
      lookups.map((count) => count || null),
      lookupsMax,
    )}  up to ${lookupsMax} in ${formatTimeLimit(columnMs)}`,
    `  size      ${chart(style, sizes, bytesMax)}  up to ${formatSize(bytesMax)}`,
    `            ${paint(style, 'dim', axis)}`,
  ]
}

function firstRows<Row>(
  columns: readonly Column<Row>[],
  rows: readonly Row[],
  options: ViewOptions,
): string[] {
  if (rows.length === 0) return []
  const more = rows.length - ROWS_MAX
  return [
    ...table(columns, rows.slice(0, ROWS_MAX), options),
    ...(more > 0 ? [`and ${more} more, which --json lists`] : []),
  ]
}

function seriesLines(
  header: string,
  rows: readonly TrafficSeries[],
  options: ViewOptions,
): string[] {
  return firstRows<TrafficSeries>(
    [
      { header, cell: ({ name }) => name },
      number('HIT RATE', ({ traffic }) => rateText(traffic)),
      {
        header: 'OVER TIME',
        spare: 1,
        cell: (row) => rateChart(options.style, row, ROW_CHART_COLUMNS),
      },
      number('HITS', ({ traffic }) => traffic.hits),
      number('MISSES', ({ traffic }) => traffic.misses),
      { ...number('WRITES', ({ traffic }) => traffic.writes), spare: 2 },
      { ...number('REFUSED', ({ traffic }) => traffic.refused || ''), spare: 2 },
      { ...number('READ', ({ traffic }) => formatSize(traffic.readBytes)), spare: 3 },
      { ...number('WRITTEN', ({ traffic }) => formatSize(traffic.writtenBytes)), spare: 3 },
    ],
    rows,
    options,
  )
}

function writerLines({ writers, bytes }: CacheDetail, options: ViewOptions): string[] {
  return firstRows<CacheDetail['writers'][number]>(
    [
      { header: 'WRITER', cell: ({ writer }) => writer },
      { header: 'SHARE', cell: (one) => bar(options.style, one.bytes, bytes, BAR_COLUMNS) },
      number('SIZE', (one) => formatSize(one.bytes)),
      number('ENTRIES', ({ entries }) => entries),
    ],
    writers,
    options,
  )
}

function nodeLines({ nodes }: CacheDetail, options: ViewOptions): string[] {
  if (nodes.length === 0) return []
  return table<CacheNodeView>(
    [
      { header: 'NODE', cell: ({ name }) => name },
      { header: 'STATE', cell: ({ isOnline }) => (isOnline ? 'online' : 'offline') },
      number('ENTRIES', ({ entries }) => entries ?? '-'),
      { header: 'ROLE', cell: cacheRoleText },
      { header: 'URL', cell: (node) => urlsOf(node).join(' ') },
    ],
    nodes,
    options,
  )
}

export const cacheTokenColumns = (options: ViewOptions): Column<CacheTokenView>[] => [
  { header: 'CACHE TOKEN', cell: ({ id }) => id },
  { header: 'STATE', cell: ({ state, isSuspended }) => (isSuspended ? 'suspended' : state) },
  { header: 'CACHE', cell: ({ cache }) => cache },
  { header: 'MAY', cell: ({ mayWrite }) => (mayWrite ? 'read,write' : 'read') },
  { header: 'NAME', cell: ({ id, name }) => (name === id ? '' : name) },
  number('LEFT', ({ state, expiresAt }) =>
    state === 'usable' ? formatTimeLeft(expiresAt, options) : '',
  ),
  { header: 'BY', spare: 1, cell: ({ by }) => by },
  { ...number('AGE', ({ createdAt }) => formatAge(createdAt, options)), spare: 2 },
]

/** Formats the stderr note that accompanies a new token. */
export function cacheTokenCreatedLine(token: CacheTokenView): string {
  const life = formatTimeLimit(Date.parse(token.expiresAt) - Date.parse(token.createdAt))
  return printableLine(
    `note: this token ${token.mayWrite ? 'reads and writes' : 'reads'} ${scopeOf(token.cache)} for ${life}, and is shown only once. To revoke it: mesh token revoke ${token.id}`,
  )
}

export function cacheTokenRevokedLines({ id, name, cache, mayWrite }: CacheTokenView): string[] {
  return [
    `${id} is revoked and can no longer use ${scopeOf(cache)}`,
    ...(mayWrite
      ? [
          `its entries stay; to remove all entries of its writer: mesh cache clear ${cache} --by token:${name}`,
        ]
      : []),
  ].map(printableLine)
}

const scopeOf = (cache: string): string => TOKEN_SCOPES.get(cache) ?? `the cache ${cache}`
