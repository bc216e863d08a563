/** Lays out the bars of a task timeline, with a group per machine and a row per concurrent job. */
import { assignSpanRows } from '../../views/spans.ts'
import type { LenderWork } from '../../wire/jobs/lending.ts'
import type { PhaseDurations } from '../../wire/work/journal-records.ts'

export interface TimelineRun {
  readonly id: string
  /** Name of the machine that ran the attempt. */
  readonly group: string
  readonly name: string
  readonly state: string
  readonly fromMs: number
  /** End time; null while the attempt is running. */
  readonly toMs: number | null
  readonly phases: PhaseDurations
  readonly job: string
  /** Set if the machine did not run the attempt, but compiles for it. */
  readonly lent?: LenderWork | undefined
}

export const TIMELINE_BAR_KINDS = [
  'fetch',
  'build',
  'lent',
  'upload',
  'failed',
  'lost',
  'start',
] as const
export type TimelineBarKind = (typeof TIMELINE_BAR_KINDS)[number]
/** Paint order of the bar kinds. Later kinds cover earlier ones, which matters for jobs shorter than a pixel. */
export const PAINT_ORDER = [
  'start',
  'upload',
  'fetch',
  'lent',
  'build',
  'lost',
  'failed',
] as const satisfies TimelineBarKind[]

interface Piece {
  readonly row: number
  readonly fromMs: number
  /** End time; Infinity while running. */
  readonly toMs: number
  readonly bar: TimelineRun
}

export interface TimelineLayout {
  readonly groups: readonly { readonly name: string; readonly row: number; readonly rows: number }[]
  readonly rowCount: number
  /** Bar segments grouped by kind, so that each fill colour is set once. */
  readonly pieces: Readonly<Record<TimelineBarKind, readonly Piece[]>>
  readonly byRow: readonly (readonly TimelineRun[])[]
}

const SLACK_MS = 100

const RUNNING: Readonly<Record<string, TimelineBarKind>> = {
  leased: 'start',
  fetching: 'fetch',
  building: 'build',
  uploading: 'upload',
}

/** Computes the timeline's rows and bars. `names` lists machines that get a row even if they are idle. */
export function layOutTimeline(
  bars: readonly TimelineRun[],
  names: readonly string[],
): TimelineLayout {
  const spans = bars.filter(hasRun).map((bar) => ({
    group: bar.group,
    bar,
    fromMs: beganMs(bar),
    // Free the row before the upload phase, when the next job takes the CPU, and allow for clock skew.
    toMs: bar.toMs === null ? Infinity : bar.toMs - (bar.phases.upload ?? 0) - SLACK_MS,
  }))
  const inGroup = assignSpanRows(spans)
  const rowsOf = new Map(names.map((name) => [name, 1]))
  for (const [{ group }, row] of inGroup)
    rowsOf.set(group, Math.max(rowsOf.get(group) ?? 0, row + 1))
  let rowCount = 0
  const groups = [...rowsOf]
    .toSorted(([a], [b]) => a.localeCompare(b, undefined, { numeric: true }))
    .map(([name, rows]) => {
      const group = { name, row: rowCount, rows }
      rowCount += rows
      return group
    })
  const firstRows = new Map(groups.map(({ name, row }) => [name, row]))
  const pieces: Record<TimelineBarKind, Piece[]> = {
    fetch: [],
    build: [],
    lent: [],
    upload: [],
    failed: [],
    lost: [],
    start: [],
  }
  const byRow: TimelineRun[][] = Array.from({ length: rowCount }, () => [])
  for (const [span, row] of inGroup) {
    const at = (firstRows.get(span.group) ?? 0) + row
    byRow[at]?.push(span.bar)
    for (const [kind, fromMs, toMs] of piecesOf(span.bar, span.fromMs))
      pieces[kind].push({ row: at, fromMs, toMs, bar: span.bar })
  }
  return { groups, rowCount, pieces, byRow }
}

/** Returns false for a lease that ended before any work began. */
const hasRun = ({ state, phases }: TimelineRun): boolean =>
  (state !== 'cancelled' && state !== 'superseded') || Object.keys(phases).length > 0

/** Returns when work began, excluding the wait for a CPU on the machine. */
function beganMs({ fromMs, toMs, phases }: TimelineRun): number {
  const worked = (phases.fetch ?? 0) + (phases.build ?? 0) + (phases.upload ?? 0)
  return toMs === null || worked === 0 ? fromMs : Math.max(fromMs, toMs - worked)
}

function piecesOf(bar: TimelineRun, fromMs: number): [TimelineBarKind, number, number][] {
  const { state, toMs, phases } = bar
  if (bar.lent !== undefined) return [['lent', fromMs, toMs ?? Infinity]]
  if (toMs === null) return [[RUNNING[state] ?? 'build', fromMs, Infinity]]
  if (state !== 'done') return [[state === 'failed' ? 'failed' : 'lost', fromMs, toMs]]
  let at = fromMs
  return (['fetch', 'build', 'upload'] as const).flatMap(
    (phase): [TimelineBarKind, number, number][] => {
      const from = at
      at = phase === 'upload' ? toMs : Math.min(toMs, at + (phases[phase] ?? 0))
      return at > from ? [[phase, from, at]] : []
    },
  )
}
