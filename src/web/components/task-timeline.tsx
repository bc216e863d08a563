/** The task timeline, with a row per concurrent job on each machine. Gaps are idle time. */
import { useContext, useEffect, useMemo, useRef, useState } from 'preact/hooks'
import { formatDuration } from '../../base/units.ts'
import { lenderWorkText } from '../../views/lending.ts'
import { shortName } from '../../views/short-name.ts'
import { navigate } from '../route.ts'
import { every, now } from '../time.ts'
import {
  PAINT_ORDER,
  TIMELINE_BAR_KINDS,
  layOutTimeline,
  type TimelineBarKind,
  type TimelineRun,
  type TimelineLayout,
} from './stream-layout.ts'
import { ChartDataTable } from './chart-data-table.tsx'
import {
  TimeAgo,
  Link,
  HH_MM_FORMAT,
  StandaloneReportContext,
  HH_MM_SS_FORMAT,
  StateBadge,
} from './basics.tsx'

const ROW_PX_MAX = 18
const ROW_PX_MIN = 4
const HEIGHT_PX_MAX = 380
const AXIS_PX = 22
/** Minimum height of a machine's rows for its label to be drawn. */
const LABEL_PX = 12
const LABELS_PX = 116
const TICK_MS = 200
const TABLE_ROWS = 50
const KIND_TEXTS: Readonly<Record<TimelineBarKind, string>> = {
  fetch: 'downloads inputs',
  build: 'builds',
  lent: 'compiles for another worker',
  upload: 'stores outputs',
  failed: 'failed',
  lost: 'lost or cancelled',
  start: 'starts',
}

interface View {
  readonly fromMs: number
  readonly toMs: number
}

/** The displayed time range. A null `toMs` means now, and a negative `fromMs` is relative to the end. */
interface Shown {
  readonly fromMs: number
  readonly toMs: number | null
}

interface StreamProps {
  readonly bars: readonly TimelineRun[]
  readonly groups?: readonly string[]
  readonly shown: Shown
  readonly label: string
}

export function TaskTimeline({ bars, groups = [], shown, label }: StreamProps) {
  const layout = useMemo(() => layOutTimeline(bars, groups), [bars, groups.join()])
  const isOffline = useContext(StandaloneReportContext)
  const canvas = useRef<HTMLCanvasElement>(null)
  const scroller = useRef<HTMLDivElement>(null)
  const [tip, setTip] = useState<{ readonly bar: TimelineRun; x: number; y: number }>()
  const rowPx = Math.max(
    ROW_PX_MIN,
    Math.min(ROW_PX_MAX, Math.floor((HEIGHT_PX_MAX - AXIS_PX) / Math.max(1, layout.rowCount))),
  )
  const fullPx = layout.rowCount * rowPx
  const heightPx = Math.min(HEIGHT_PX_MAX, fullPx + AXIS_PX)
  const viewed = (): View => {
    const toMs = shown.toMs ?? now()
    return { fromMs: shown.fromMs < 0 ? toMs + shown.fromMs : shown.fromMs, toMs }
  }

  useEffect(() => {
    const element = canvas.current
    const scrolled = scroller.current
    if (element === null || scrolled === null) return
    let frame = 0
    const paint = (): void => {
      cancelAnimationFrame(frame)
      frame = requestAnimationFrame(() =>
        draw(element, layout, viewed(), rowPx, scrolled.scrollTop),
      )
    }
    paint()
    const sizes = new ResizeObserver(paint)
    sizes.observe(element)
    scrolled.addEventListener('scroll', paint)
    const dark = matchMedia('(prefers-color-scheme: dark)')
    dark.addEventListener('change', paint)
    const isStill = matchMedia('(prefers-reduced-motion: reduce)').matches
    const ticks = shown.toMs === null ? every(isStill ? 5 * TICK_MS : TICK_MS, paint) : undefined
    return () => {
      cancelAnimationFrame(frame)
      sizes.disconnect()
      scrolled.removeEventListener('scroll', paint)
      dark.removeEventListener('change', paint)
      ticks?.[Symbol.dispose]()
    }
  }, [layout, shown.fromMs, shown.toMs, rowPx])

  const barAt = (event: MouseEvent): TimelineRun | undefined => {
    const element = canvas.current
    if (element === null) return undefined
    const { fromMs, toMs } = viewed()
    const at = (event.offsetX - LABELS_PX) / (element.clientWidth - LABELS_PX)
    if (at < 0) return undefined
    const row = Math.floor((event.offsetY + (scroller.current?.scrollTop ?? 0)) / rowPx)
    const atMs = fromMs + at * (toMs - fromMs)
    const slackMs = ((toMs - fromMs) / element.clientWidth) * 3
    return layout.byRow[row]?.findLast(
      (bar) => bar.fromMs - slackMs <= atMs && (bar.toMs ?? Infinity) + slackMs >= atMs,
    )
  }
  const onMove = (event: MouseEvent): void => {
    const bar = barAt(event)
    setTip(bar === undefined ? undefined : { bar, x: event.offsetX, y: event.offsetY })
  }

  return (
    <div class="stream">
      <div class="scroller" ref={scroller} style={{ height: `${heightPx}px` }}>
        <div style={{ height: `${fullPx + AXIS_PX}px` }}>
          <canvas
            ref={canvas}
            role="img"
            aria-label={`${label}: ${bars.length} runs of jobs on ${layout.groups.length} machines. The same follows as a table.`}
            style={{ height: `${heightPx}px`, cursor: tip === undefined ? 'default' : 'pointer' }}
            onMouseMove={onMove}
            onMouseLeave={() => setTip(undefined)}
            onClick={(event) => {
              const bar = barAt(event)
              if (bar !== undefined && !isOffline) navigate(`/jobs/${bar.job}`)
            }}
          />
        </div>
      </div>
      {tip !== undefined && (
        <div
          class="tip"
          style={{ left: `${Math.max(LABELS_PX, tip.x - 90)}px`, top: `${tip.y + 18}px` }}
        >
          <b>{shortName(tip.bar.name)}</b> on {tip.bar.group}
          <br />
          {tip.bar.lent === undefined
            ? `${tip.bar.state}, ${formatDuration((tip.bar.toMs ?? now()) - tip.bar.fromMs)}`
            : lenderWorkText(tip.bar.lent)}
        </div>
      )}
      <ul class="legend">
        {TIMELINE_BAR_KINDS.map((kind) => (
          <li key={kind}>
            <i class={`kind-${kind}`} />
            {KIND_TEXTS[kind]}
          </li>
        ))}
      </ul>
      <StreamTable bars={bars} />
    </div>
  )
}

function StreamTable({ bars }: { readonly bars: readonly TimelineRun[] }) {
  const latest = (): TimelineRun[] =>
    bars.toSorted((a, b) => b.fromMs - a.fromMs).slice(0, TABLE_ROWS)
  return (
    <ChartDataTable
      head={
        <>
          <th>Job</th>
          <th>Machine</th>
          <th>State</th>
          <th>Began</th>
          <th class="number">Took</th>
        </>
      }
      rows={() =>
        latest().map((bar) => (
          <tr key={bar.id}>
            <td>
              <Link to={`/jobs/${bar.job}`}>{shortName(bar.name)}</Link>
            </td>
            <td>{bar.group}</td>
            <td>
              {bar.lent === undefined ? <StateBadge state={bar.state} /> : lenderWorkText(bar.lent)}
            </td>
            <td>
              <TimeAgo atMs={bar.fromMs} />
            </td>
            <td class="number">{formatDuration((bar.toMs ?? now()) - bar.fromMs)}</td>
          </tr>
        ))
      }
    />
  )
}

/** Draws the visible rows. The canvas is only as tall as the viewport and follows the scroll position. */
function draw(
  canvas: HTMLCanvasElement,
  layout: TimelineLayout,
  { fromMs, toMs }: View,
  rowPx: number,
  scrolledPx: number,
): void {
  const context = canvas.getContext('2d')
  if (context === null) return
  const ratio = devicePixelRatio
  const [width, height] = [canvas.clientWidth, canvas.clientHeight]
  // In a very narrow or closing page, the time scale would be negative and the axis loop would never end.
  if (width <= LABELS_PX) return
  if (canvas.width !== Math.round(width * ratio)) canvas.width = Math.round(width * ratio)
  if (canvas.height !== Math.round(height * ratio)) canvas.height = Math.round(height * ratio)
  context.setTransform(ratio, 0, 0, ratio, 0, 0)
  context.clearRect(0, 0, width, height)
  const style = getComputedStyle(canvas)
  const colour = (name: string): string => style.getPropertyValue(name)
  const bodyPx = height - AXIS_PX
  const perMs = (width - LABELS_PX) / Math.max(1, toMs - fromMs)
  const firstRow = Math.floor(scrolledPx / rowPx)
  const lastRow = Math.ceil((scrolledPx + bodyPx) / rowPx)
  const gap = rowPx > 8 ? 2 : rowPx > 4 ? 1 : 0

  drawAxis(context, { fromMs, toMs, width, height, perMs, colour })
  context.save()
  context.beginPath()
  context.rect(0, 0, width, bodyPx)
  context.clip()
  // Paint each machine's background, so that idle time is visible.
  context.fillStyle = colour('--stream-ground')
  for (const { row, rows } of layout.groups) {
    if (row > lastRow || row + rows < firstRow) continue
    const top = row * rowPx - scrolledPx
    context.fillRect(LABELS_PX, top, width - LABELS_PX, rows * rowPx - Math.max(1, gap))
  }
  for (const kind of PAINT_ORDER) {
    context.fillStyle = colour(`--kind-${kind}`)
    context.beginPath()
    for (const piece of layout.pieces[kind]) {
      if (piece.row < firstRow || piece.row > lastRow) continue
      if (piece.fromMs > toMs || piece.toMs < fromMs) continue
      const left = LABELS_PX + Math.max(0, (piece.fromMs - fromMs) * perMs)
      const right = LABELS_PX + (Math.min(toMs, piece.toMs) - fromMs) * perMs
      const top = piece.row * rowPx - scrolledPx
      context.rect(left, top, Math.max(1, right - left - 0.5), rowPx - gap)
    }
    context.fill()
  }
  context.fillStyle = colour('--text')
  context.font = `12px ${style.fontFamily}`
  context.textBaseline = 'middle'
  for (const { name, row, rows } of layout.groups) {
    if (rows * rowPx < LABEL_PX || row > lastRow || row + rows < firstRow) continue
    const middle = (row + rows / 2) * rowPx - scrolledPx
    context.fillText(shortened(context, name, LABELS_PX - 12), 0, middle)
  }
  context.restore()
}

const DAY_MS = 86_400_000
const STEPS_MS = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 21_600].map(
  (seconds) => seconds * 1000,
)

function drawAxis(
  context: CanvasRenderingContext2D,
  at: {
    readonly fromMs: number
    readonly toMs: number
    readonly width: number
    readonly height: number
    readonly perMs: number
    readonly colour: (name: string) => string
  },
): void {
  const { fromMs, toMs, width, height, perMs, colour } = at
  const daysMs = Math.ceil(80 / (perMs * DAY_MS)) * DAY_MS
  const stepMs = STEPS_MS.find((ms) => ms * perMs > 80) ?? daysMs
  const format = stepMs < 60_000 ? HH_MM_SS_FORMAT : HH_MM_FORMAT
  context.fillStyle = colour('--dim')
  context.strokeStyle = colour('--line')
  context.font = `11px ${getComputedStyle(context.canvas).fontFamily}`
  context.textBaseline = 'alphabetic'
  context.textAlign = 'center'
  context.beginPath()
  for (let ms = Math.ceil(fromMs / stepMs) * stepMs; ms < toMs; ms += stepMs) {
    const x = LABELS_PX + (ms - fromMs) * perMs
    context.moveTo(x, 0)
    context.lineTo(x, height - AXIS_PX + 4)
    if (x < width - 24 && x > LABELS_PX + 20) context.fillText(format.format(ms), x, height - 6)
  }
  context.stroke()
  context.textAlign = 'left'
}

function shortened(context: CanvasRenderingContext2D, text: string, width: number): string {
  if (context.measureText(text).width <= width) return text
  let length = text.length - 1
  while (length > 1 && context.measureText(`${text.slice(0, length)}…`).width > width) length--
  return `${text.slice(0, length)}…`
}
