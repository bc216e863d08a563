/** A node's Prometheus metrics. They use base units and labels of bounded cardinality. */
import { collectDefaultMetrics, Counter, Gauge, Registry } from 'prom-client'
import { FallbackReason, type FallbackCounts } from '../../wire/jobs/fallbacks.ts'
import type { FailingTask } from '../../wire/api/node-health.ts'
import type { DurationHistogram, JobMetrics } from '../coordinator/driver/job-metrics.ts'
import type { TopSnapshot } from '../../wire/api/api.ts'
import type { ReplicationStatus, CopyReason } from '../../wire/blobs/copies.ts'
import type { CopyCounts } from '../blobs/replicator.ts'
import type { BucketState } from '../../wire/blobs/bucket.ts'
import type { CacheView, CacheClientKind, Traffic } from '../../wire/caches/caches.ts'
import type { PullStats } from '../../store/mirror/pull-through.ts'

export interface MetricsSource {
  readonly version: string
  /** Returns the scheduler's totals; undefined if this node coordinates nothing. */
  totals():
    | {
        readonly nodes: Readonly<Record<string, number>>
        readonly jobs: Readonly<Record<string, number>>
        readonly cpus: { readonly total: number; readonly busy: number }
        readonly activeRequests: number
      }
    | undefined
  /** Returns the failing tasks of this node, and at the root those of all nodes. */
  failingTasks(): readonly FailingTask[]
  fallbacks(): FallbackCounts
  tally(): JobMetrics
  waiting(): TopSnapshot['waiting']
  store(): { readonly count: number; readonly bytes: number; readonly diskFreeBytes: number }
  /** Returns the bytes transferred, and the number of corrupt blobs received. */
  transferred(): {
    readonly sent: number
    readonly peer: number
    readonly mirror: number
    readonly wrong: number
  }
  traces(): { readonly sent: number; readonly dropped: number } | undefined
  /** Returns the counts of blob lookup and announcement messages, and of digests looked up. */
  lookups(): {
    readonly questions: number
    readonly haves: number
    readonly announcements: number
    readonly digests: number
  }
  /** Returns the bytes relayed between other nodes through a store node. */
  relayedBytes(): number
  /** Returns download statistics if this node has the role `mirror`. */
  mirror(): PullStats | undefined
  /** Returns the bucket's state: merged from all store nodes at the root, and local elsewhere. */
  bucket(): BucketState | undefined
  copies(): ReplicationStatus
  copyCounts(): ReadonlyMap<CopyReason, CopyCounts>
  /** Returns the named caches; empty on all nodes but the root. */
  caches(): readonly CacheView[]
  cacheTraffic(): Promise<ReadonlyMap<string, ReadonlyMap<CacheClientKind, Traffic>>>
}

/** Registers the metrics, whose values are read from `source` at each scrape. */
export function openMetrics(source: MetricsSource): { metrics(): Promise<string> } {
  const registry = new Registry()
  // A sample each 10 ms, which is the default, would wake an idle node 87 times a second.
  collectDefaultMetrics({ register: registry, eventLoopMonitoringPrecision: 1000 })
  countSinceStart(registry)
  const gauge = (
    name: string,
    help: string,
    labelNames: readonly string[],
    collect: (gauge: Gauge) => void,
  ): void => {
    registry.registerMetric(
      new Gauge({
        name,
        help,
        labelNames: [...labelNames],
        registers: [],
        collect() {
          collect(this)
        },
      }),
    )
  }
  const counter = (
    name: `${string}_total`,
    help: string,
    labelNames: readonly string[],
    collect: (counter: Pick<Counter, 'inc'>) => void | Promise<void>,
  ): void => {
    registry.registerMetric(
      new Counter({
        name,
        help,
        labelNames: [...labelNames],
        registers: [],
        collect() {
          this.reset()
          return collect(this)
        },
      }),
    )
  }
  gauge('mesh_build_info', 'Always 1; the version is its label.', ['version'], (g) =>
    g.set({ version: source.version }, 1),
  )
  gauge('mesh_nodes', 'Nodes that this node schedules for, by state.', ['state'], (g) => {
    for (const [state, count] of Object.entries(source.totals()?.nodes ?? {}))
      g.set({ state }, count)
  })
  gauge('mesh_jobs', 'Jobs of this coordinator that are not done, by state.', ['state'], (g) => {
    for (const [state, count] of Object.entries(source.totals()?.jobs ?? {}))
      g.set({ state }, count)
  })
  gauge('mesh_cpus', 'CPUs of connected nodes for builds, by state.', ['state'], (g) => {
    const { total, busy } = source.totals()?.cpus ?? { total: 0, busy: 0 }
    g.set({ state: 'busy' }, busy)
    g.set({ state: 'free' }, Math.max(0, total - busy))
  })
  for (const [name, field, help] of [
    ['mesh_named_cache_entries', 'entries', 'Entries of each named cache; at the root.'],
    [
      'mesh_named_cache_size_bytes',
      'bytes',
      'What counts against the quota of each named cache; at the root.',
    ],
    ['mesh_named_cache_quota_bytes', 'quotaBytes', 'The quota of each named cache; at the root.'],
  ] as const)
    gauge(name, help, ['cache'], (g) => {
      g.reset()
      for (const cache of source.caches()) g.set({ cache: cache.name }, cache[field])
    })
  for (const [name, label, help, fields] of [
    [
      'mesh_named_cache_requests_total',
      'result',
      "Requests of this node's clients to named caches.",
      { hit: 'hits', miss: 'misses', write: 'writes', refused: 'refused' },
    ],
    [
      'mesh_named_cache_bytes_total',
      'direction',
      "Bytes that this node's clients moved from and to named caches.",
      { read: 'readBytes', written: 'writtenBytes' },
    ],
  ] as const)
    counter(name, help, ['cache', 'tool', label], async (c) => {
      for (const [cache, tools] of await source.cacheTraffic())
        for (const [tool, traffic] of tools)
          for (const [value, field] of Object.entries<keyof Traffic>(fields))
            c.inc({ cache, tool, [label]: value }, traffic[field])
    })
  for (const [name, field, help] of [
    ['mesh_bucket_size_bytes', 'usedBytes', 'Size of the objects in the bucket.'],
    ['mesh_bucket_quota_bytes', 'quotaBytes', 'Quota of the bucket.'],
    ['mesh_bucket_held_bytes', 'heldBytes', 'Bytes that pins and images hold in the bucket.'],
    ['mesh_bucket_objects', 'objects', 'Objects in the bucket.'],
    ['mesh_bucket_waiting', 'waiting', 'Outputs, pins and images that are not saved yet.'],
    ['mesh_bucket_problems', 'problems', 'Problems of the bucket that mesh status lists.'],
  ] as const)
    gauge(name, help, ['bucket'], (g) => {
      g.reset()
      const state = source.bucket()
      if (state !== undefined)
        g.set({ bucket: state.url }, field === 'problems' ? state.problems.length : state[field])
    })
  gauge(
    'mesh_copies_missing',
    'Copies of files and directories that should exist and do not.',
    ['state'],
    (g) => {
      const copies = source.copies()
      for (const state of ['waiting', 'unavailable'] as const) g.set({ state }, copies[state])
    },
  )
  gauge(
    'mesh_copies_queued',
    'Copies that are queued or running at this node.',
    ['reason'],
    (g) => {
      for (const [reason, { queued }] of source.copyCounts()) g.set({ reason }, queued)
    },
  )
  counter('mesh_copies_total', 'Copies that this node has tried.', ['reason', 'result'], (c) => {
    for (const [reason, counts] of source.copyCounts())
      for (const result of ['copied', 'failed'] as const) c.inc({ reason, result }, counts[result])
  })
  gauge(
    'mesh_task_failing',
    '1 for each background task that keeps failing; at the root, those of all nodes.',
    ['member', 'task'],
    (g) => {
      g.reset()
      for (const { node, task } of source.failingTasks()) g.set({ member: node, task }, 1)
    },
  )
  counter(
    'mesh_compile_fallbacks_total',
    'Compiles that ran on their clients because the mesh could not run them; at the root.',
    ['reason'],
    (c) => {
      for (const reason of FallbackReason.options)
        c.inc({ reason }, source.fallbacks()[reason] ?? 0)
    },
  )
  gauge('mesh_requests', 'Active requests of this coordinator.', [], (g) =>
    g.set(source.totals()?.activeRequests ?? 0),
  )
  counter(
    'mesh_jobs_finished_total',
    'Jobs of requests, by how they were settled.',
    ['result'],
    (c) => {
      const { jobs } = source.tally()
      for (const result of ['built', 'cached', 'failed']) c.inc({ result }, jobs.get(result) ?? 0)
    },
  )
  counter('mesh_attempts_finished_total', 'Attempts, by their last state.', ['state'], (c) => {
    const { attempts } = source.tally()
    for (const state of ['done', 'failed', 'lost', 'cancelled', 'superseded'])
      c.inc({ state }, attempts.get(state) ?? 0)
  })
  counter('mesh_attempts_lost_total', 'Attempts that were lost, by reason.', ['cause'], (c) => {
    for (const [cause, count] of source.tally().lost) c.inc({ cause }, count)
  })
  counter(
    'mesh_comparisons_total',
    'Jobs that several nodes built, by whether their outputs were equal.',
    ['result'],
    (c) => {
      for (const result of ['equal', 'different'])
        c.inc({ result }, source.tally().compared.get(result) ?? 0)
    },
  )
  gauge('mesh_jobs_waiting', 'Waiting jobs, by reason.', ['reason'], (g) => {
    g.reset()
    for (const { class: reason, count } of source.waiting()) g.inc({ reason }, count)
  })
  gauge('mesh_queue_oldest_seconds', 'Wait time of the oldest waiting job.', [], (g) =>
    g.set(source.waiting().reduce((ms, { oldestMs }) => Math.max(ms, oldestMs), 0) / 1000),
  )
  gauge('mesh_store_disk_free_bytes', 'Free space on the disk of the store.', [], (g) =>
    g.set(source.store().diskFreeBytes),
  )
  counter('mesh_wrong_blobs_total', 'Blobs that others sent with wrong bytes.', [], (c) =>
    c.inc(source.transferred().wrong),
  )
  counter(
    'mesh_trace_spans_total',
    'Spans sent to the trace collector, by whether it accepted them.',
    ['result'],
    (c) => {
      const { sent = 0, dropped = 0 } = source.traces() ?? {}
      c.inc({ result: 'sent' }, sent)
      c.inc({ result: 'dropped' }, dropped)
    },
  )
  gauge('mesh_store_blobs', 'Blobs in the store.', [], (g) => g.set(source.store().count))
  gauge('mesh_store_bytes', 'Bytes of the blobs in the store.', [], (g) =>
    g.set(source.store().bytes),
  )
  counter(
    'mesh_transfer_bytes_total',
    'Blob bytes moved since the start, by direction and source.',
    ['direction', 'via'],
    (c) => {
      const { sent, peer, mirror } = source.transferred()
      c.inc({ direction: 'sent', via: 'peer' }, sent)
      c.inc({ direction: 'received', via: 'peer' }, peer)
      c.inc({ direction: 'received', via: 'mirror' }, mirror)
    },
  )
  counter('mesh_lookup_messages_total', 'Messages that look for blobs, by kind.', ['kind'], (c) => {
    const { questions, haves, announcements } = source.lookups()
    c.inc({ kind: 'locate' }, questions)
    c.inc({ kind: 'have' }, haves)
    c.inc({ kind: 'announce' }, announcements)
  })
  counter('mesh_lookup_blobs_total', 'Blobs that were looked up elsewhere.', [], (c) =>
    c.inc(source.lookups().digests),
  )
  counter(
    'mesh_relayed_bytes_total',
    'Blob bytes relayed between nodes through a store node. The coordinator or the store node counts each transfer, so sum over all nodes.',
    [],
    (c) => c.inc(source.relayedBytes()),
  )
  counter(
    'mesh_mirror_reads_total',
    'Blobs asked of this mirror, by where they were.',
    ['result'],
    (c) => {
      const { hits = 0, misses = 0, absent = 0 } = source.mirror() ?? {}
      c.inc({ result: 'hit' }, hits)
      c.inc({ result: 'miss' }, misses)
      c.inc({ result: 'absent' }, absent)
    },
  )
  counter(
    'mesh_mirror_bytes_total',
    'Blob bytes of this mirror, by direction.',
    ['direction'],
    (c) => {
      const { bytesIn = 0, bytesOut = 0 } = source.mirror() ?? {}
      c.inc({ direction: 'in' }, bytesIn)
      c.inc({ direction: 'out' }, bytesOut)
    },
  )
  gauge('mesh_mirror_pulls', 'Blobs that this mirror is pulling through.', [], (g) =>
    g.set(source.mirror()?.inFlight ?? 0),
  )
  counter('mesh_mirror_upstream_errors_total', 'Failures of the sources of this mirror.', [], (c) =>
    c.inc(source.mirror()?.upstreamErrors ?? 0),
  )
  return {
    async metrics() {
      const { phases, events } = source.tally()
      const inPhases = [...phases].map(
        ([phase, durations]) => [`phase="${phase}"`, durations] as const,
      )
      return [
        await registry.metrics(),
        histogram(
          'mesh_job_phase_seconds',
          'Time that attempts spent in a phase: queue, fetch, build or upload.',
          inPhases,
        ),
        histogram('mesh_scheduler_event_seconds', 'Time that the scheduler took per event.', [
          ['', events],
        ]),
      ].join('\n')
    },
  }
}

/** Formats a histogram by hand, since the library cannot import counts collected before it was loaded. */
function histogram(
  name: string,
  help: string,
  series: readonly (readonly [label: string, DurationHistogram])[],
): string {
  const lines = [`# HELP ${name} ${help}`, `# TYPE ${name} histogram`]
  for (const [label, { endsS, counts, sumS }] of series) {
    const labels = label === '' ? '' : `{${label}}`
    for (const [at, end] of endsS.entries()) {
      const le = `le="${end === Infinity ? '+Inf' : end}"`
      lines.push(`${name}_bucket{${[le, label].filter(Boolean).join(',')}} ${counts[at]}`)
    }
    lines.push(`${name}_sum${labels} ${sumS}`, `${name}_count${labels} ${counts.at(-1)}`)
  }
  return `${lines.join('\n')}\n`
}

/** Adds the CPU time used so far, since the library only counts from its own initialization. */
function countSinceStart(registry: Registry): void {
  const { user, system } = process.cpuUsage()
  const before = { cpu_user: user, cpu_system: system, cpu: user + system }
  for (const [name, micros] of Object.entries(before)) {
    const metric = registry.getSingleMetric(`process_${name}_seconds_total`)
    if (metric instanceof Counter) metric.inc(micros / 1e6)
  }
}
