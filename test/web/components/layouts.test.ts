/** Tests the layout of the dashboard's charts. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { initialScrollTarget, layOutGraph } from '../../../src/web/components/graph-layout.ts'
import {
  PAINT_ORDER,
  TIMELINE_BAR_KINDS,
  layOutTimeline,
  type TimelineRun,
} from '../../../src/web/components/stream-layout.ts'
import type { JobView } from '../../../src/wire/api/api.ts'

const bar = (
  id: string,
  fromMs: number,
  toMs: number | null,
  more: Partial<TimelineRun> = {},
): TimelineRun => ({
  id,
  group: 'ci-a',
  name: id,
  job: id,
  fromMs,
  toMs,
  phases: {},
  state: toMs === null ? 'building' : 'done',
  ...more,
})

test('timeline: concurrent runs get separate rows, and an idle machine gets one row', () => {
  const { groups, byRow } = layOutTimeline(
    [
      bar('a', 0, 1_000),
      bar('b', 500, 2_000),
      bar('c', 950, null),
      bar('d', 0, 500, { group: 'ci-10' }),
    ],
    ['ci-2'],
  )
  assert.deepEqual(groups, [
    { name: 'ci-2', row: 0, rows: 1 },
    { name: 'ci-10', row: 1, rows: 1 },
    { name: 'ci-a', row: 2, rows: 2 },
  ])
  assert.deepEqual(
    byRow.map((row) => row.map(({ id }) => id)),
    [[], ['d'], ['a', 'c'], ['b']],
  )
})

test('timeline: failed runs are drawn on top, and build phases above uploads', () => {
  assert.deepEqual(PAINT_ORDER.toSorted(), TIMELINE_BAR_KINDS.toSorted())
  assert.equal(PAINT_ORDER.at(-1), 'failed')
  assert(PAINT_ORDER.indexOf('build') > PAINT_ORDER.indexOf('upload'))
})

test('timeline: a run is drawn by phase, and a lease that never started is not drawn', () => {
  const { pieces } = layOutTimeline(
    [
      bar('a', 0, 100, { phases: { fetch: 10, build: 50, upload: 20 } }),
      bar('b', 0, 50, { state: 'cancelled' }),
      bar('c', 200, 300, { state: 'failed', phases: { build: 100 } }),
      bar('d', 400, null, { state: 'fetching' }),
    ],
    [],
  )
  const drawn = Object.entries(pieces).flatMap(([kind, list]) =>
    list.map(({ bar: { id }, fromMs, toMs }) => `${id} ${kind} ${fromMs}-${toMs}`),
  )
  assert.deepEqual(drawn, [
    'a fetch 20-30',
    'd fetch 400-Infinity',
    'a build 30-80',
    'a upload 80-100',
    'c failed 200-300',
  ])
})

const job = (name: string, state: JobView['state'] = 'done'): JobView => ({
  id: `j-${name}`,
  request: 'r-1',
  name,
  key: null,
  state,
  cached: false,
  attempts: [],
  rewinds: 0,
})

test("graph: a job's dependencies are in columns to its left", () => {
  const needs = new Map([
    ['app', ['lib', 'gen']],
    ['lib', ['gen']],
    ['gen', []],
  ])
  const { boxes, edges } = layOutGraph(
    ['app', 'lib', 'gen'].map((name) => job(name)),
    needs,
    new Set(['gen', 'app']),
  )
  const xOf = new Map(boxes.map(({ key, x }) => [key, x]))
  assert((xOf.get('gen') ?? 0) < (xOf.get('lib') ?? 0))
  assert((xOf.get('lib') ?? 0) < (xOf.get('app') ?? 0))
  assert.deepEqual(
    edges.map(({ from, to, isCritical }) => `${from.key}-${to.key} ${isCritical}`).toSorted(),
    ['gen-app true', 'gen-lib false', 'lib-app false'],
  )
})

test('graph: the view centers on a failed job, else a running job, else the middle', () => {
  const layoutOf = (states: readonly JobView['state'][]) =>
    layOutGraph(
      states.map((state, at) => job(`unit-${at}`, state)),
      new Map(),
      new Set(),
    )
  const rowOf = (states: readonly JobView['state'][]): number => {
    const layout = layoutOf(states)
    const { y } = initialScrollTarget(layout)
    return layout.boxes.findIndex((box) => box.y < y && y < box.y + 26)
  }
  assert.equal(rowOf(['done', 'running', 'waiting', 'failed', 'waiting']), 3)
  assert.equal(rowOf(['done', 'running', 'waiting', 'waiting', 'waiting']), 1)
  assert.equal(rowOf(['done', 'done', 'done', 'done', 'done']), 2)
})

test('graph: thousands of jobs are grouped, but failed and critical jobs keep their own box', () => {
  const jobs = Array.from({ length: 10_000 }, (_, at) =>
    job(`unit-${at}`, at === 7_777 ? 'failed' : at < 9_000 ? 'done' : 'waiting'),
  )
  const needs = new Map(jobs.map(({ name }, at) => [name, at < 100 ? [] : [`unit-${at - 100}`]]))
  const { boxes, edges } = layOutGraph(jobs, needs, new Set(['unit-5']))
  assert(boxes.length < 250 && edges.length < 400, `${boxes.length} boxes, ${edges.length} edges`)
  assert.equal(
    boxes.reduce((sum, box) => sum + box.jobs.length, 0),
    10_000,
  )
  for (const name of ['unit-7777', 'unit-5'])
    assert.equal(boxes.find(({ key }) => key === name)?.jobs.length, 1)
})
