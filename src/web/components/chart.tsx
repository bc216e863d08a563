/** Lines and bars over time, with the same numbers as a table. */
import { useEffect, useMemo, useRef } from 'preact/hooks'
import uPlot from 'uplot'
import { formatSize } from '../../base/units.ts'
import { ChartDataTable } from './chart-data-table.tsx'
import { HH_MM_FORMAT, HH_MM_SS_FORMAT } from './basics.tsx'

interface Series {
  readonly label: string
  /** Name of the CSS custom property that holds the colour. */
  readonly colour: string
  /** The series' values; null leaves a gap in the chart. */
  readonly values: readonly (number | null)[]
}

interface ChartProps {
  readonly label: string
  /** Time of each sample, in Unix milliseconds. */
  readonly times: readonly number[]
  readonly series: readonly Series[]
  readonly span: { readonly fromMs: number; readonly toMs: number }
  /** `stack`: bars on top of each other. `rates`: lines in percent, which have gaps and may cross. */
  readonly kind: 'lines' | 'stack' | 'rates' | 'bytes'
}

const HEIGHT_PX = 170
const TABLE_ROWS = 40
const DAY_MS = 86_400_000
/** Dash patterns that distinguish lines without relying on colour. */
const DASHES = [[], [8, 4], [2, 3], [10, 3, 2, 3]]

const DAYS = new Intl.DateTimeFormat(undefined, { month: 'short', day: 'numeric' })
const DAYS_AND_MINUTES = new Intl.DateTimeFormat(undefined, {
  month: 'short',
  day: 'numeric',
  hour: '2-digit',
  minute: '2-digit',
  hourCycle: 'h23',
})

/** Time formats for axis ticks and for individual values. */
interface TimeFormats {
  readonly tick: Intl.DateTimeFormat
  readonly exact: Intl.DateTimeFormat
}

function timeFormatsOf({ fromMs, toMs }: ChartProps['span']): TimeFormats {
  const days = (toMs - fromMs) / DAY_MS
  return {
    tick: days > 2 ? DAYS : HH_MM_FORMAT,
    exact: days > 0.5 ? DAYS_AND_MINUTES : HH_MM_SS_FORMAT,
  }
}

function valueText(kind: ChartProps['kind'], value: number | null | undefined): string {
  if (value === null || value === undefined) return ''
  return kind === 'bytes' ? formatSize(value) : kind === 'rates' ? `${value} %` : String(value)
}

const COUNT_STEPS = Array.from({ length: 12 }, (_, power) =>
  [1, 2, 5].map((digit) => digit * 10 ** power),
).flat()
const BYTE_STEPS = Array.from({ length: 48 }, (_, power) => 2 ** power)
const VALUE_AXES: Readonly<Record<ChartProps['kind'], uPlot.Axis>> = {
  lines: { size: 36, incrs: COUNT_STEPS },
  stack: {
    size: (_, texts) => Math.max(36, 14 + 7 * (texts?.at(-1)?.length ?? 0)),
    incrs: COUNT_STEPS,
  },
  rates: {
    size: 52,
    incrs: [25],
    space: 20,
    values: (_, ticks) => ticks.map((tick) => `${tick} %`),
  },
  bytes: { size: 64, incrs: BYTE_STEPS, values: (_, ticks) => ticks.map(formatSize) },
}

export function Chart({ label, times, series, span, kind }: ChartProps) {
  const place = useRef<HTMLDivElement>(null)
  const plot = useRef<uPlot | undefined>(undefined)
  const data = useMemo(() => dataOf(times, series, kind), [times, series, kind])
  const formats = timeFormatsOf(span)
  useEffect(() => {
    const element = place.current
    if (element === null) return undefined
    const made = new uPlot(optionsOf(series, kind, formats.tick, element), data, element)
    plot.current = made
    const sizes = new ResizeObserver(() => {
      if (element.clientWidth > 0) made.setSize({ width: element.clientWidth, height: HEIGHT_PX })
    })
    sizes.observe(element)
    const dark = matchMedia('(prefers-color-scheme: dark)')
    const repaint = (): void => made.redraw(false)
    dark.addEventListener('change', repaint)
    return () => {
      dark.removeEventListener('change', repaint)
      sizes.disconnect()
      made.destroy()
    }
  }, [kind, formats.tick, series.map((one) => one.label).join()])
  useEffect(() => {
    const { current } = plot
    current?.batch(() => {
      current.setData(data)
      current.setScale('x', { min: span.fromMs / 1000, max: span.toMs / 1000 })
    })
  }, [data, span.fromMs, span.toMs])
  return (
    <figure class="chart">
      <figcaption>{label}</figcaption>
      <div ref={place} />
      <ChartTable times={times} series={series} kind={kind} format={formats.exact} />
    </figure>
  )
}

function ChartTable({
  times,
  series,
  kind,
  format,
}: Pick<ChartProps, 'times' | 'series' | 'kind'> & { readonly format: Intl.DateTimeFormat }) {
  const latest = (): { atMs: number; at: number }[] =>
    times
      .map((atMs, at) => ({ atMs, at }))
      .filter(({ at }) => series.some(({ values }) => values[at] !== null))
      .toReversed()
      .slice(0, TABLE_ROWS)
  return (
    <ChartDataTable
      head={
        <>
          <th>Time</th>
          {series.map((one) => (
            <th key={one.label} class="number">
              {one.label}
            </th>
          ))}
        </>
      }
      rows={() =>
        latest().map(({ atMs, at }) => (
          <tr key={atMs}>
            <td>{format.format(atMs)}</td>
            {series.map((one) => (
              <td key={one.label} class="number">
                {valueText(kind, one.values[at])}
              </td>
            ))}
          </tr>
        ))
      }
    />
  )
}

/** Converts series to uPlot data. For a stack, each series is added to the sum of the later series. */
function dataOf(
  times: readonly number[],
  series: readonly Series[],
  kind: ChartProps['kind'],
): uPlot.AlignedData {
  const seconds = times.map((atMs) => atMs / 1000)
  if (kind !== 'stack') return [seconds, ...series.map(({ values }) => [...values])]
  const below = times.map(() => 0)
  const stacked = series.toReversed().map(({ values }) => {
    for (const [at, value] of values.entries()) below[at] = (below[at] ?? 0) + (value ?? 0)
    return [...below]
  })
  return [seconds, ...stacked.toReversed()]
}

function optionsOf(
  series: readonly Series[],
  kind: ChartProps['kind'],
  tickFormat: Intl.DateTimeFormat,
  element: HTMLElement,
): uPlot.Options {
  const colour = (name: string): string => getComputedStyle(element).getPropertyValue(name)
  const axis: uPlot.Axis = {
    stroke: () => colour('--dim'),
    grid: { stroke: () => colour('--line'), width: 1 },
    ticks: { show: false },
    font: `11px ${getComputedStyle(element).fontFamily}`,
  }
  const bars = uPlot.paths.bars?.({ size: [0.85, 40], align: -1 })
  return {
    width: Math.max(200, element.clientWidth),
    height: HEIGHT_PX,
    cursor: { y: false, drag: { x: false, y: false } },
    scales: {
      y: { range: (_, _min, max) => [0, kind === 'rates' ? 105 : Math.max(1, max * 1.1)] },
    },
    axes: [
      { ...axis, values: (_, ticks) => ticks.map((tick) => tickFormat.format(tick * 1000)) },
      { ...axis, ...VALUE_AXES[kind] },
    ],
    series: [
      { value: (_, at) => (at === null ? '' : HH_MM_SS_FORMAT.format(at * 1000)) },
      ...series.map(({ label, colour: name }, at): uPlot.Series => ({
        label,
        stroke: () => colour(name),
        fill: () =>
          kind === 'stack'
            ? colour(name)
            : `color-mix(in srgb, ${colour(name)} ${kind === 'rates' ? 0 : 14}%, transparent)`,
        width: kind === 'stack' ? 0 : 1.6,
        // Draw points, because a value between two gaps has no line.
        points: {
          show: kind === 'rates' || kind === 'bytes',
          size: 4,
          width: 0,
          fill: () => colour(name),
        },
        ...(kind === 'rates' ? { dash: DASHES[at % DASHES.length] ?? [] } : {}),
        // For a stack, show the series' own value rather than the cumulative sum.
        value: (plot, value, _series, index) =>
          index === null
            ? ''
            : valueText(kind, kind === 'stack' ? ownHeight(plot, at, index) : value),
        ...(kind === 'stack' && bars !== undefined ? { paths: bars } : {}),
      })),
    ],
  }
}

function ownHeight(plot: uPlot, at: number, index: number): number {
  const value = (series: number): number => plot.data[series]?.[index] ?? 0
  return value(at + 1) - (plot.data[at + 2] === undefined ? 0 : value(at + 2))
}
