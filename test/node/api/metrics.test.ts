/** Names, types and values of the Prometheus metrics. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { JobMetrics } from '../../../src/node/coordinator/driver/job-metrics.ts'
import type { JournalRecord } from '../../../src/wire/work/journal-records.ts'
import { openMetrics, type MetricsSource } from '../../../src/node/api/metrics.ts'
import { rootMetrics } from '../../../src/node/roots/root-metrics.ts'

const SOURCE: MetricsSource = {
  version: '1',
  totals: () => undefined,
  tally: () => new JobMetrics(),
  waiting: () => [
    { class: 'busy', text: 'waiting for free capacity: 1 cpu', count: 3, oldestMs: 2_500 },
    { class: 'busy', text: 'waiting for free capacity: 2 cpus', count: 4, oldestMs: 1_000 },
  ],
  failingTasks: () => [],
  fallbacks: () => ({}),
  traces: () => undefined,
  store: () => ({ count: 1, bytes: 2, diskFreeBytes: 9 }),
  transferred: () => ({ sent: 0, peer: 3, mirror: 4, wrong: 5 }),
  lookups: () => ({ questions: 1, haves: 2, announcements: 3, digests: 4 }),
  relayedBytes: () => 7,
  mirror: () => undefined,
  copies: () => ({ waiting: 3, unavailable: 1, problems: [] }),
  copyCounts: () => new Map([['log', { queued: 1, copied: 2, failed: 0 }]]),
  bucket: () => undefined,
  caches: () => [],
  cacheTraffic: async () => new Map(),
}

test('metrics: monotonic values are counters', async () => {
  let sent = 5
  const registry = openMetrics({
    ...SOURCE,
    transferred: () => ({ sent, peer: 3, mirror: 4, wrong: 5 }),
  })
  await registry.metrics()
  sent = 6
  const lines = (await registry.metrics()).split('\n').filter((line) => / mesh_|^mesh_/.test(line))
  const typeOf = (name: string): string | undefined =>
    lines.find((line) => line.startsWith(`# TYPE ${name} `))?.split(' ')[3]
  for (const name of [
    'mesh_transfer_bytes',
    'mesh_lookup_messages',
    'mesh_lookup_blobs',
    'mesh_mirror_reads',
    'mesh_mirror_bytes',
    'mesh_mirror_upstream_errors',
  ])
    assert.deepEqual([typeOf(name), typeOf(`${name}_total`)], [undefined, 'counter'], name)
  assert.equal(typeOf('mesh_relayed_bytes_total'), 'counter')
  assert.equal(typeOf('mesh_store_bytes'), 'gauge')
  assert(lines.includes('mesh_transfer_bytes_total{direction="sent",via="peer"} 6'))
  assert(lines.includes('mesh_relayed_bytes_total 7'))
  assert(lines.includes('mesh_wrong_blobs_total 5'))
  assert(lines.includes('mesh_jobs_waiting{reason="busy"} 7'))
  assert(lines.includes('mesh_queue_oldest_seconds 2.5'))
})

test('metrics: CPU time counts from the start of the process', async () => {
  const registry = openMetrics(SOURCE)
  const before = process.cpuUsage()
  const lines = (await registry.metrics()).split('\n')
  const valueOf = (name: string): number =>
    Number(lines.find((line) => line.startsWith(`${name} `))?.split(' ')[1])
  assert(valueOf('process_cpu_user_seconds_total') >= before.user / 1e6)
  assert(valueOf('process_cpu_system_seconds_total') >= before.system / 1e6)
  assert(valueOf('process_cpu_seconds_total') >= (before.user + before.system) / 1e6)
})

const ended = (state: 'done' | 'lost', buildMs: number): JournalRecord => ({
  type: 'ended',
  attempt: 'a-1',
  state,
  error: null,
  usage: null,
  log: null,
  exitCode: 0,
  phases: { build: buildMs },
  bytes: { peer: 0, mirror: 0, local: 0 },
  atWall: 0,
})

test('metrics: attempt outcomes and phase durations are exported', async () => {
  const jobMetrics = new JobMetrics()
  for (const fact of [ended('done', 40), ended('done', 900), ended('lost', 20_000)])
    jobMetrics.take(fact, () => undefined, 0)
  const lines = (await openMetrics({ ...SOURCE, tally: () => jobMetrics }).metrics()).split('\n')
  for (const line of [
    'mesh_attempts_finished_total{state="done"} 2',
    'mesh_attempts_finished_total{state="lost"} 1',
    'mesh_job_phase_seconds_bucket{le="0.01",phase="build"} 0',
    'mesh_job_phase_seconds_bucket{le="0.05",phase="build"} 1',
    'mesh_job_phase_seconds_bucket{le="1",phase="build"} 2',
    'mesh_job_phase_seconds_bucket{le="+Inf",phase="build"} 3',
    'mesh_job_phase_seconds_sum{phase="build"} 20.94',
    'mesh_job_phase_seconds_count{phase="build"} 3',
  ])
    assert(lines.includes(line), line)
})

test('metrics: the dashboard and alerts in contrib use only exported metrics', async () => {
  const health = {
    states: [],
    isLeader: true,
    problem: undefined,
    repairCount: 0,
    isCompactionRefused: false,
  }
  const text = (await openMetrics(SOURCE).metrics()) + rootMetrics(health)
  const types = [...text.matchAll(/^# TYPE (\w+) (\w+)$/gm)]
  const exported = new Set(
    types.flatMap(([, name = '', type]) => (type === 'histogram' ? `${name}_bucket` : name)),
  )
  for (const file of ['grafana/mesh.json', 'prometheus/mesh.rules.yml']) {
    const content = readFileSync(join(import.meta.dirname, '../../../contrib', file), 'utf8')
    const expressions = content.split('\n').filter((line) => /^\s*"?expr"?:/.test(line))
    const used = expressions.flatMap((line) => line.match(/\b(?:mesh|process|nodejs)_\w+/g) ?? [])
    assert(used.length >= 5, file)
    for (const name of used) assert(exported.has(name), `${file}: ${name}`)
    // Each node reports its whole subtree, so a sum over instances would count nodes twice.
    const wholes = expressions.filter((line) => /\bmesh_(?:nodes|cpus)\b/.test(line))
    assert(wholes.length > 0, file)
    for (const line of wholes) assert.match(line, /max by \(\w+\) \(mesh_(?:nodes|cpus)\b/, file)
  }
})
