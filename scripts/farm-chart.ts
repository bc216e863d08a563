/** Draws the speed-up of mesh and its peers on the emulated farm. It has bars, since a line would suggest points that were not measured. */
import type { Results } from '../bench/report.ts'

const TOOLS = ['mesh', 'icecream', 'distcc'] as const
const MACHINE_COUNTS = [2, 4, 8]

type Tool = (typeof TOOLS)[number]
type SpeedUps = (tool: Tool, machineCount: number) => number | undefined

const SIZE = { width: 640, height: 290 }
const PLOT = { left: 60, right: 620, top: 92, bottom: 256 }
const BAR = { width: 44, gap: 4 }
const TICK_STEP = 2
const LEGEND_STEP = 100

/** The picture has its own background, because a page's theme may differ from the system's. */
const STYLE = `
  text { font: 13px system-ui, sans-serif; fill: #1f2328 }
  .title { font-size: 16px; font-weight: 600 }
  .note { fill: #59636e }
  .page { fill: #fff }
  line { stroke: #e1e5ea }
  .mesh { fill: #0969da }
  .icecream { fill: #e09b3d }
  .distcc { fill: #8c959f }
  @media (prefers-color-scheme: dark) {
    text { fill: #f0f6fc }
    .note { fill: #aab2bc }
    .page { fill: #0d1117 }
    line { stroke: #2a313a }
    .mesh { fill: #4493f8 }
  }
`

const nameOf = (tool: Tool, machineCount: number): string =>
  `short C++, ${machineCount} machines, first use, ${tool}: speed-up`

/** Returns only the figures that have the commit and the CPU of mesh's largest farm, since others are not comparable. */
function speedUpsOf({ figures, earlier, commit, cpu }: Results): SpeedUps {
  const setUpOf = (name: string): string => earlier[name] ?? `${commit}, ${cpu}`
  const largest = nameOf('mesh', Math.max(...MACHINE_COUNTS))
  if (figures[largest] === undefined) throw new Error(`the results have no figure ${largest}`)
  return (tool, machineCount) => {
    const name = nameOf(tool, machineCount)
    return setUpOf(name) === setUpOf(largest) ? figures[name]?.value : undefined
  }
}

function element(name: string, attributes: Record<string, string | number>, text = ''): string {
  const pairs = Object.entries(attributes).map(
    ([key, value]) => `${key}="${typeof value === 'number' ? Number(value.toFixed(1)) : value}"`,
  )
  return `<${[name, ...pairs].join(' ')}>${text}</${name}>`
}

function heading(): string[] {
  const legend = TOOLS.flatMap((tool, at) => {
    const x = 20 + at * LEGEND_STEP
    return [
      element('rect', { class: tool, x, y: 60, width: 12, height: 12 }),
      element('text', { x: x + 18, y: 71 }, tool),
    ]
  })
  return [
    element('text', { class: 'title', x: 20, y: 28 }, 'Speed-up on an emulated farm'),
    element(
      'text',
      { class: 'note', x: 20, y: 48 },
      'A clean build of TagLib, against one CPU. Only mesh also compiles on the laptop.',
    ),
    ...legend,
  ]
}

function grid(top: number, yOf: (speedUp: number) => number): string[] {
  return Array.from({ length: top / TICK_STEP + 1 }, (_, at) => at * TICK_STEP).flatMap((tick) => [
    element('line', { x1: PLOT.left, x2: PLOT.right, y1: yOf(tick), y2: yOf(tick) }),
    element(
      'text',
      { class: 'note', x: PLOT.left - 10, y: yOf(tick) + 4, 'text-anchor': 'end' },
      `${tick} ×`,
    ),
  ])
}

function bar(tool: Tool, x: number, y: number, speedUp: number): string[] {
  const { width } = BAR
  return [
    element('rect', { class: tool, x: x - width / 2, y, width, height: PLOT.bottom - y }),
    element('text', { x, y: y - 5, 'text-anchor': 'middle' }, speedUp.toFixed(1)),
  ]
}

const missingBar = (x: number): string =>
  element(
    'text',
    { class: 'note', transform: `translate(${Math.round(x) + 4} ${PLOT.bottom - 6}) rotate(-90)` },
    'not measured',
  )

/** Returns the chart as SVG. It marks each figure that the results lack. */
export function farmChart(results: Results): string {
  const speedUpOf = speedUpsOf(results)
  const all = MACHINE_COUNTS.flatMap((count) => TOOLS.map((tool) => speedUpOf(tool, count) ?? 0))
  const top = TICK_STEP * Math.ceil(Math.max(...all) / TICK_STEP)
  const yOf = (speedUp: number): number => PLOT.bottom - ((PLOT.bottom - PLOT.top) * speedUp) / top
  const groups = MACHINE_COUNTS.flatMap((count, group) => {
    const middle = PLOT.left + ((PLOT.right - PLOT.left) * (group + 0.5)) / MACHINE_COUNTS.length
    const bars = TOOLS.flatMap((tool, at) => {
      const x = middle + (at - (TOOLS.length - 1) / 2) * (BAR.width + BAR.gap)
      const speedUp = speedUpOf(tool, count)
      return speedUp === undefined ? missingBar(x) : bar(tool, x, yOf(speedUp), speedUp)
    })
    const label = { x: middle, y: PLOT.bottom + 20, 'text-anchor': 'middle' }
    return [...bars, element('text', label, `${count} machines of one CPU`)]
  })
  const parts = [
    element('style', {}, STYLE),
    element('rect', { class: 'page', ...SIZE, rx: 6 }),
    ...heading(),
    ...grid(top, yOf),
    ...groups,
  ]
  const frame = {
    xmlns: 'http://www.w3.org/2000/svg',
    ...SIZE,
    viewBox: `0 0 ${SIZE.width} ${SIZE.height}`,
  }
  return `${element('svg', frame, `\n${parts.join('\n')}\n`)}\n`
}
