/** Lays out a request's graph in columns, with dependencies on the left. Large graphs group unremarkable jobs. */
import type { DependencyMap } from '../../views/spans.ts'
import type { JobView } from '../../wire/api/api.ts'

const COLUMN_PX = 214
const ROW_PX = 34
export const JOB_BOX_SIZE = { width: 172, height: 26 } as const
/** In graphs with more jobs than this, finished and waiting jobs are grouped. */
const APART_MAX = 300
/** Maximum number of ungrouped boxes per column in a large graph. */
const KEPT_MAX = 30
const SWEEPS = 4

export interface Box {
  readonly key: string
  readonly x: number
  readonly y: number
  readonly state: string
  readonly jobs: readonly JobView[]
  readonly isCritical: boolean
}

export interface GraphLayout {
  readonly width: number
  readonly height: number
  readonly boxes: readonly Box[]
  readonly edges: readonly { readonly from: Box; readonly to: Box; readonly isCritical: boolean }[]
}

const stateOf = ({ state, cached }: JobView): string => (cached ? 'cached' : state)

export function layOutGraph(
  jobs: readonly JobView[],
  needs: DependencyMap,
  critical: ReadonlySet<string>,
): GraphLayout {
  const byName = new Map(jobs.map((job) => [job.name, job]))
  const depths = depthsOf(byName, needs)
  const isBig = jobs.length > APART_MAX
  const kept = new Map<number, number>()
  const groups = new Map<string, JobView[]>()
  const keyOf = new Map<string, string>()
  for (const job of jobs) {
    const depth = depths.get(job.name) ?? 0
    const state = stateOf(job)
    const isTelling = critical.has(job.name) || ['failed', 'running', 'leased'].includes(state)
    const count = kept.get(depth) ?? 0
    const isApart = !isBig || (isTelling && count < KEPT_MAX)
    if (isApart) kept.set(depth, count + 1)
    const key = isApart ? job.name : `${depth} ${state}`
    keyOf.set(job.name, key)
    const group = groups.get(key)
    if (group === undefined) groups.set(key, [job])
    else group.push(job)
  }
  const links = new Map<string, readonly [string, string, boolean]>()
  for (const job of jobs)
    for (const need of needs.get(job.name) ?? []) {
      const [from, to] = [keyOf.get(need), keyOf.get(job.name)]
      if (from === undefined || to === undefined || from === to) continue
      const isCritical = critical.has(need) && critical.has(job.name)
      links.set(`${from}\n${to}`, [from, to, isCritical])
    }
  return place(groups, depths, [...links.values()], critical)
}

/** Returns the initial scroll target: a failed job, else a running job, else the centre of the graph. */
export function initialScrollTarget({ width, height, boxes }: GraphLayout): {
  x: number
  y: number
} {
  const box =
    boxes.find(({ state }) => state === 'failed') ?? boxes.find(({ state }) => state === 'running')
  if (box !== undefined)
    return { x: box.x + JOB_BOX_SIZE.width / 2, y: box.y + JOB_BOX_SIZE.height / 2 }
  return { x: width / 2, y: height / 2 }
}

/** Returns each job's depth, which is the length of its longest dependency chain. */
function depthsOf(jobs: ReadonlyMap<string, JobView>, needs: DependencyMap): Map<string, number> {
  const depths = new Map<string, number>()
  const open = [...jobs.keys()]
  while (open.length > 0) {
    const name = open.at(-1) ?? ''
    const before = (needs.get(name) ?? []).filter((need) => jobs.has(need))
    const unknown = depths.has(name) ? [] : before.filter((need) => !depths.has(need))
    if (unknown.length > 0) {
      open.push(...unknown)
      continue
    }
    open.pop()
    depths.set(
      name,
      before.reduce((depth, need) => Math.max(depth, (depths.get(need) ?? 0) + 1), 0),
    )
  }
  return depths
}

function place(
  groups: ReadonlyMap<string, readonly JobView[]>,
  depths: ReadonlyMap<string, number>,
  links: readonly (readonly [from: string, to: string, isCritical: boolean])[],
  critical: ReadonlySet<string>,
): GraphLayout {
  const columns: string[][] = []
  for (const [key, [first]] of groups)
    (columns[depths.get(first?.name ?? '') ?? 0] ??= []).push(key)
  const rows = new Map<string, number>()
  const number = (): void => {
    for (const column of columns) for (const [row, key] of column.entries()) rows.set(key, row)
  }
  number()
  const into = Map.groupBy(links, ([, to]) => to)
  const outOf = Map.groupBy(links, ([from]) => from)
  // Barycentre ordering: sort boxes by the mean row of their neighbours, alternating sides in each sweep.
  for (let sweep = 0; sweep < SWEEPS; sweep++) {
    const [sides, at] = sweep % 2 === 0 ? [into, 0 as const] : [outOf, 1 as const]
    for (const column of columns) {
      const heights = new Map(
        column.map((key) => {
          const joined = (sides.get(key) ?? []).map((link) => rows.get(link[at]) ?? 0)
          const sum = joined.reduce((total, row) => total + row, 0)
          return [key, joined.length === 0 ? (rows.get(key) ?? 0) : sum / joined.length]
        }),
      )
      column.sort((a, b) => (heights.get(a) ?? 0) - (heights.get(b) ?? 0))
    }
    number()
  }
  const most = Math.max(1, ...columns.map((column) => column.length))
  const boxes = new Map<string, Box>()
  for (const [depth, column] of columns.entries())
    for (const [row, key] of column.entries()) {
      const jobs = groups.get(key) ?? []
      const [first] = jobs
      boxes.set(key, {
        key,
        jobs,
        state: first === undefined ? '' : stateOf(first),
        x: depth * COLUMN_PX,
        y: (row + (most - column.length) / 2) * ROW_PX,
        isCritical: jobs.some(({ name }) => critical.has(name)),
      })
    }
  return {
    width: (columns.length - 1) * COLUMN_PX + JOB_BOX_SIZE.width,
    height: (most - 1) * ROW_PX + JOB_BOX_SIZE.height,
    boxes: [...boxes.values()],
    edges: links.flatMap(([fromKey, toKey, isCritical]) => {
      const [from, to] = [boxes.get(fromKey), boxes.get(toKey)]
      return from === undefined || to === undefined ? [] : [{ from, to, isCritical }]
    }),
  }
}
