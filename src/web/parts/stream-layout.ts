/** Where each bar of a task stream is: groups are machines, a row of a group is what it did at a time. Pure. */
import { rowsInTime } from '../../views/spans.ts'
import type { Phases } from '../../wire/work/journal-records.ts'

export interface StreamBar {
  readonly id: string
  /** The machine. */
  readonly group: string
  readonly name: string
  /** Of the attempt. */
  readonly state: string
  readonly fromMs: number
  /** Null while it runs. */
  readonly toMs: number | null
  readonly phases: Phases
  readonly job: string
}

export const KINDS = ['fetch', 'build', 'upload', 'failed', 'lost', 'start'] as const
export type Kind = (typeof KINDS)[number]
/** Each is drawn over those before it: of jobs shorter than a pixel the last is what is seen. */
export const DRAWN = [
  'start',
  'upload',
  'fetch',
  'build',
  'lost',
  'failed',
] as const satisfies Kind[]

interface Piece {
  readonly row: number
  readonly fromMs: number
  /** Infinity for what goes on. */
  readonly toMs: number
  readonly bar: StreamBar
}

export interface StreamLayout {
  readonly groups: readonly { readonly name: string; readonly row: number; readonly rows: number }[]
  readonly rowCount: number
  /** By kind, since a colour is set once for all of them. */
  readonly pieces: Readonly<Record<Kind, readonly Piece[]>>
  /** Of each row its bars. */
  readonly byRow: readonly (readonly StreamBar[])[]
}

const SLACK_MS = 100

const RUNNING: Readonly<Record<string, Kind>> = {
  leased: 'start',
  fetching: 'fetch',
  building: 'build',
  uploading: 'upload',
}

/** `names` are machines that have a row even if they did nothing. */
export function layOut(bars: readonly StreamBar[], names: readonly string[]): StreamLayout {
  const spans = bars.filter(hasRun).map((bar) => ({
    ...{ group: bar.group, bar, fromMs: beganMs(bar) },
    // While outputs are stored, the next job has the processor; and a little is what two clocks differ by.
    toMs: bar.toMs === null ? Infinity : bar.toMs - (bar.phases.upload ?? 0) - SLACK_MS,
  }))
  const inGroup = rowsInTime(spans)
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
  const pieces: Record<Kind, Piece[]> = {
    ...{ fetch: [], build: [], upload: [], failed: [], lost: [], start: [] },
  }
  const byRow: StreamBar[][] = Array.from({ length: rowCount }, () => [])
  for (const [span, row] of inGroup) {
    const at = (firstRows.get(span.group) ?? 0) + row
    byRow[at]?.push(span.bar)
    for (const [kind, fromMs, toMs] of piecesOf(span.bar, span.fromMs))
      pieces[kind].push({ row: at, fromMs, toMs, bar: span.bar })
  }
  return { groups, rowCount, pieces, byRow }
}

/** A lease that a machine gave back has taken none of its time. */
const hasRun = ({ state, phases }: StreamBar): boolean =>
  (state !== 'cancelled' && state !== 'superseded') || Object.keys(phases).length > 0

/** Before its phases it waited at its machine for a processor. */
function beganMs({ fromMs, toMs, phases }: StreamBar): number {
  const worked = (phases.fetch ?? 0) + (phases.build ?? 0) + (phases.upload ?? 0)
  return toMs === null || worked === 0 ? fromMs : Math.max(fromMs, toMs - worked)
}

function piecesOf(bar: StreamBar, fromMs: number): [Kind, number, number][] {
  const { state, toMs, phases } = bar
  if (toMs === null) return [[RUNNING[state] ?? 'build', fromMs, Infinity]]
  if (state !== 'done') return [[state === 'failed' ? 'failed' : 'lost', fromMs, toMs]]
  let at = fromMs
  return (['fetch', 'build', 'upload'] as const).flatMap((phase): [Kind, number, number][] => {
    const from = at
    at = phase === 'upload' ? toMs : Math.min(toMs, at + (phases[phase] ?? 0))
    return at > from ? [[phase, from, at]] : []
  })
}
