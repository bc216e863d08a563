/** Draws the README's chart: the time with mesh as a ratio of the peer's, on a logarithmic axis, with its range. */
import type { Figure } from './subject.ts'

export interface ChartRow {
  readonly label: string
  readonly peerName: string
  readonly figure: Figure
  /** A simulation is deterministic, and so has no range. Its bar is pale. */
  readonly isSimulated?: boolean
}

const WIDTH = 820
const PLOT = { left: 260, right: 530, top: 82 }
/** The right edges of the times. */
const COLUMNS = { own: 595, peer: 660 }
const ROW = { height: 28, bar: 16 }
const TICKS = [1 / 8, 1 / 4, 1 / 2, 1, 2, 4]
const [LEAST, MOST] = [1 / 10, 5]

/** The picture has its own background, because a page's theme may differ from the system's. */
const STYLE = `
  text { font: 13px system-ui, sans-serif; fill: #1f2328 }
  .title { font-size: 16px; font-weight: 600 }
  .note { fill: #59636e }
  .page { fill: #fff }
  line { stroke: #e1e5ea }
  .equal, .range { stroke: #1f2328; fill: none }
  .faster { fill: #54aeff }
  .slower { fill: #e09b3d }
  .simulated { fill-opacity: 0.25; stroke: #8c959f }
  @media (prefers-color-scheme: dark) {
    text { fill: #f0f6fc }
    .note { fill: #aab2bc }
    .page { fill: #0d1117 }
    line { stroke: #2a313a }
    .equal, .range { stroke: #f0f6fc }
    .faster { fill: #1f6feb }
    .slower { fill: #b06f14 }
  }
`

const rounded = (value: number): number => Number(value.toFixed(1))

function element(name: string, attributes: Record<string, string | number>, text = ''): string {
  const pairs = Object.entries(attributes).map(
    ([key, value]) => `${key}="${typeof value === 'number' ? rounded(value) : value}"`,
  )
  return `<${[name, ...pairs].join(' ')}>${text}</${name}>`
}

const note = (x: number, y: number, text: string, anchor = 'start'): string =>
  element('text', { class: 'note', x, y, 'text-anchor': anchor }, text)

function xOf(ratio: number): number {
  if (ratio < LEAST || ratio > MOST) throw new Error(`the ratio ${ratio} is outside the chart`)
  return PLOT.left + ((PLOT.right - PLOT.left) * Math.log(ratio / LEAST)) / Math.log(MOST / LEAST)
}

const timeText = (value: number, unit: string): string =>
  `${Number(value.toPrecision(value < 100 ? 2 : 3))} ${unit}`

function rowOf(
  { label, peerName, figure: { value, unit, peer, ratio, range }, isSimulated = false }: ChartRow,
  at: number,
): string[] {
  if (typeof peer !== 'number' || ratio === undefined || (range === undefined && !isSimulated))
    throw new Error(`${label} was not measured in paired rounds`)
  const y = PLOT.top + (at + 0.5) * ROW.height
  const [from, to] = range?.map((one) => rounded(xOf(one))) ?? []
  const onRight = (x: number, text: string): string =>
    element('text', { x, y: y + 4, 'text-anchor': 'end' }, text)
  return [
    element('text', { x: 20, y: y + 4 }, label),
    element('rect', {
      class: (ratio > 1 ? 'slower' : 'faster') + (isSimulated ? ' simulated' : ''),
      x: Math.min(xOf(ratio), xOf(1)),
      y: y - ROW.bar / 2,
      width: Math.abs(xOf(ratio) - xOf(1)),
      height: ROW.bar,
    }),
    ...(range
      ? [element('path', { class: 'range', d: `M${from} ${y - 4}v8m0 -4H${to}m0 -4v8` })]
      : []),
    onRight(COLUMNS.own, timeText(value, unit)),
    onRight(COLUMNS.peer, timeText(peer, unit)),
    note(COLUMNS.peer + 10, y + 4, peerName),
  ]
}

/** Returns SVG. Throws for a figure without a peer, and for a measured one without a range. */
export function dayChart(rows: readonly ChartRow[]): string {
  const bottom = PLOT.top + rows.length * ROW.height
  const size = { width: WIDTH, height: bottom + 74 }
  const grid = TICKS.flatMap((tick) => [
    element('line', {
      ...(tick === 1 && { class: 'equal' }),
      x1: xOf(tick),
      x2: xOf(tick),
      y1: PLOT.top,
      y2: bottom,
    }),
    note(xOf(tick), bottom + 18, tick < 1 ? `1/${1 / tick}` : `${tick} ×`, 'middle'),
  ])
  const parts = [
    element('style', {}, STYLE),
    element('rect', { class: 'page', ...size, rx: 6 }),
    element(
      'text',
      { class: 'title', x: 20, y: 28 },
      'Elapsed time beside the tools that mesh replaces',
    ),
    note(
      20,
      48,
      'An emulated farm is network namespaces on one machine. No real farm was measured.',
    ),
    note(xOf(1) - 8, PLOT.top - 8, 'mesh is faster', 'end'),
    note(xOf(1) + 8, PLOT.top - 8, 'slower'),
    note(COLUMNS.own, PLOT.top - 8, 'mesh', 'end'),
    note(COLUMNS.peer, PLOT.top - 8, 'peer', 'end'),
    ...grid,
    ...rows.flatMap(rowOf),
    note(20, bottom + 42, 'Bars are the median ratio of paired rounds, and whiskers their range.'),
    note(
      20,
      bottom + 60,
      'Pale bars are simulated, with the published durations of real packages.',
    ),
  ]
  const frame = {
    xmlns: 'http://www.w3.org/2000/svg',
    ...size,
    viewBox: `0 0 ${size.width} ${size.height}`,
  }
  return `${element('svg', frame, `\n${parts.join('\n')}\n`)}\n`
}
