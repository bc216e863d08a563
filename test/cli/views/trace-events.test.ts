/** Exporting a request as trace events. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { traceEvents } from '../../../src/cli/views/trace-events.ts'
import { JobView } from '../../../src/wire/api/api.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'

const SUBMITTED = Date.parse('2026-12-01T10:00:00Z')
const at = (ms: number): string => new Date(SUBMITTED + ms).toISOString()

/** Ran once, from `fromMs` to `toMs`; its lease was given `leadMs` before. */
const job = (
  name: string,
  node: string,
  {
    fromMs,
    toMs,
    leadMs = 0,
    state = 'done',
  }: { fromMs: number; toMs: number; leadMs?: number; state?: string },
): JobView =>
  JobView.parse({
    id: `j-${name}`,
    request: 'r-23456789',
    name,
    key: null,
    state,
    cached: false,
    rewinds: 0,
    attempts: [
      {
        id: `a-${name}`,
        n: 1,
        node,
        host: node,
        arch: 'x86_64',
        platform: 'linux',
        environment: 'image',
        action: sha256(name),
        state,
        usage: null,
        error: null,
        exitCode: 0,
        startedAt: at(fromMs - leadMs),
        endedAt: at(toMs),
        phases: { fetch: 10, build: toMs - fromMs - 20, upload: 10 },
      },
    ],
  })

test('trace: events cover machines, rows, phases, waits and dependency arrows', () => {
  const events = traceEvents({
    fromMs: SUBMITTED,
    nowMs: SUBMITTED + 1000,
    jobs: [
      job('lib', 'w1', { fromMs: 2, toMs: 300 }),
      job('doc', 'w1', { fromMs: 100, toMs: 200 }),
      job('app', 'w2', { fromMs: 400, toMs: 900, leadMs: 80 }),
    ],
    needs: new Map([['app', ['lib', 'cached-one']]]),
  })
  const names = new Map(
    events.filter(({ ph }) => ph === 'M').map(({ pid, args }) => [pid, args?.['name']]),
  )
  assert.deepEqual([...names.values()], ['waiting', 'w1', 'w2'])
  const spans = events
    .filter(({ ph }) => ph === 'X')
    .map(({ pid, tid, name, ts, dur }) => [names.get(pid), tid, name, ts, dur].join(' '))
  assert.deepEqual(
    spans.toSorted(),
    [
      'w1 1 build 12000 278000',
      'w1 1 fetch 2000 10000',
      'w1 1 lib 2000 298000',
      'w1 1 upload 290000 10000',
      'w1 2 build 110000 80000',
      'w1 2 doc 100000 100000',
      'w1 2 fetch 100000 10000',
      'w1 2 upload 190000 10000',
      'w2 1 app 400000 500000',
      'w2 1 build 410000 480000',
      'w2 1 fetch 400000 10000',
      'w2 1 upload 890000 10000',
      'waiting 1 app 300000 100000',
      'waiting 1 doc 0 100000',
    ].toSorted(),
  )
  const arrows = events.filter(({ ph }) => ph === 's' || ph === 'f')
  assert.deepEqual(
    arrows.map(({ ph, pid, ts, id }) => [ph, names.get(pid), ts, id]),
    [
      ['s', 'w1', 299_999, 1],
      ['f', 'w2', 400_000, 1],
    ],
  )
})
