/** Tests the shipped alert rules with promtool: each fires on its condition, and not earlier. @tools */
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { temporaryDirectory } from '../../store/support.ts'
import { lacks } from '../../support/needs.ts'

const RULES = join(import.meta.dirname, '../../../contrib/prometheus/mesh.rules.yml')

/** Values at each minute, as promtool writes them: `0x5 1x9` is 0 six times, and then 1 ten times. */
type Series = Readonly<Record<string, string>>

/** Half an hour of metrics of a healthy mesh. */
const WELL: Series = {
  'up{instance="root"}': '1x30',
  'mesh_nodes{instance="root",state="ready"}': '3x30',
  'mesh_nodes{instance="root",state="full"}': '0x30',
  'mesh_nodes{instance="root",state="quarantined"}': '0x30',
  'mesh_jobs{instance="root",state="running"}': '2x30',
  'mesh_jobs_waiting{instance="root",reason="busy"}': '40x30',
  'mesh_attempts_finished_total{instance="root",state="done"}': '0+60x30',
  'mesh_attempts_finished_total{instance="root",state="lost"}': '0+1x30',
  'mesh_comparisons_total{instance="root",result="different"}': '0x30',
  'mesh_wrong_blobs_total{instance="root"}': '0x30',
  'mesh_etcd_usable{instance="root"}': '1x30',
  'mesh_root_leader{instance="root"}': '1x30',
  'mesh_root_leader{instance="standby"}': '0x30',
  'mesh_roots{instance="root",state="standby"}': '1x30',
}
const IDLE: Series = { 'mesh_jobs{instance="root",state="running"}': '0x30' }

/** Each case has series that override `WELL`, the minute of evaluation, and the expected alert. */
const CASES: readonly (readonly [told: Series, minute: number, alert?: string])[] = [
  [{}, 30],
  [{ 'up{instance="root"}': '1x5 0x20' }, 12, 'MeshNodeDown'],
  [IDLE, 8],
  [IDLE, 11, 'MeshNothingRuns'],
  // A user has put the first job of a graph on hold.
  [
    {
      ...IDLE,
      'mesh_jobs_waiting{instance="root",reason="busy"}': '0x30',
      'mesh_jobs_waiting{instance="root",reason="held"}': '1x30',
      'mesh_jobs_waiting{instance="root",reason="inputs"}': '7x30',
    },
    30,
  ],
  // The second quarantine lasts two minutes.
  [
    { 'mesh_nodes{instance="root",state="quarantined"}': '0x5 1x1 0x30' },
    7,
    'MeshNodesQuarantined',
  ],
  [
    { 'mesh_attempts_finished_total{instance="root",state="lost"}': '0+20x30' },
    20,
    'MeshAttemptsLost',
  ],
  // The root and the node itself both report the same full disk.
  [
    {
      'mesh_nodes{instance="root",state="full"}': '1x30',
      'mesh_nodes{instance="w1",state="full"}': '1x30',
    },
    20,
    'MeshStoresFull',
  ],
  [{ 'mesh_compile_fallbacks_total{reason="failed"}': '0x5 3x24' }, 10],
  [{ 'mesh_compile_fallbacks_total{reason="unreachable"}': '0x5 25x24' }, 10],
  [
    { 'mesh_compile_fallbacks_total{reason="unavailable"}': '0x5 25x24' },
    10,
    'MeshCompilesFallBack',
  ],
  [{ 'mesh_task_failing{instance="w1",member="w1",task="blob-scrub"}': '1x5 stale' }, 11],
  [
    {
      'mesh_task_failing{instance="root",member="w1",task="blob-scrub"}': '1x30',
      'mesh_task_failing{instance="w1",member="w1",task="blob-scrub"}': '1x30',
    },
    11,
    'MeshTaskFailing',
  ],
  [{ 'mesh_bucket_problems{bucket="b"}': '0x5 1x5 0x20' }, 11],
  [{ 'mesh_bucket_problems{bucket="b"}': '1x30' }, 11, 'MeshBucketProblem'],
  [{ 'mesh_bucket_waiting{bucket="b"}': '0+2000x30' }, 25, 'MeshBucketBehind'],
  [
    {
      'mesh_bucket_held_bytes{bucket="b"}': '9x30',
      'mesh_bucket_quota_bytes{bucket="b"}': '10x30',
    },
    20,
    'MeshBucketFull',
  ],
  // An unsatisfiable job fails after five minutes.
  [
    { 'mesh_jobs_waiting{instance="root",reason="unsatisfiable"}': '0x5 1x4 0x20' },
    9,
    'MeshJobsStuck',
  ],
  [
    { 'mesh_comparisons_total{instance="root",result="different"}': '0x5 1x24' },
    10,
    'MeshOutputsDiffer',
  ],
  [{ 'mesh_wrong_blobs_total{instance="root"}': '0x5 1x24' }, 10, 'MeshWrongBlobs'],
  [{ 'mesh_etcd_usable{instance="root"}': '1x5 0x24' }, 10, 'MeshEtcdUnusable'],
  [{ 'mesh_root_leader{instance="root"}': '1x5 0x24' }, 10, 'MeshNoLeader'],
  [{ 'mesh_roots{instance="root",state="standby"}': '1x5 0x24' }, 25, 'MeshNoStandby'],
  [{ 'mesh_etcd_compaction_refused{instance="root"}': '1x30' }, 10, 'MeshEtcdNotCompacted'],
  [{ 'mesh_etcd_repairs_total{instance="root"}': '0x5 1x24' }, 10, 'MeshEtcdWentBack'],
]

test('alerts: each rule fires exactly once on its condition', { skip: lacks('promtool') }, () => {
  const names = [...readFileSync(RULES, 'utf8').matchAll(/- alert: (\w+)/g)].map(([, name]) => name)
  const fired = CASES.flatMap(([, , alert]) => alert ?? [])
  assert.deepEqual(new Set(fired), new Set(names), 'each alert has its case')
  using directory = temporaryDirectory()
  const file = join(directory.path, 'tests.json')
  const tests = CASES.map(([told, minute, alert]) => ({
    interval: '1m',
    input_series: Object.entries({ ...WELL, ...told }).map(([series, values]) => ({
      series: series.replace('{', '{job="mesh",'),
      values,
    })),
    promql_expr_test: [
      {
        expr: 'count by (alertname) (ALERTS{alertstate="firing"})',
        eval_time: `${minute}m`,
        exp_samples: alert === undefined ? [] : [{ labels: `{alertname="${alert}"}`, value: 1 }],
      },
    ],
  }))
  // JSON is valid YAML.
  writeFileSync(file, JSON.stringify({ rule_files: [RULES], evaluation_interval: '1m', tests }))
  const { status, stdout, stderr } = spawnSync('promtool', ['test', 'rules', file], {
    encoding: 'utf8',
  })
  assert.equal(status, 0, `${stdout}${stderr}`)
})
