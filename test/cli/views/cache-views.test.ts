/** The output of `mesh cache`, and the command lines that it refuses before it asks a node. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { test } from 'node:test'
import { CACHE_CLIENT_TOOLS, TOOL_SETTINGS } from '../../../src/cli/cache/tool-settings.ts'
import { cacheLines } from '../../../src/cli/views/cache-views.ts'
import { hitPercent } from '../../../src/views/cache-traffic.ts'
import type { CacheDetail, TrafficSeries } from '../../../src/wire/caches/caches.ts'
import { FakeDaemon } from '../fake-daemon.ts'
import { Workplace } from '../mesh-process.ts'

const STEPS = 96
/** Nothing in the first half of the day, then a hit rate that rises. */
function seriesOf(name: string): TrafficSeries {
  const hits = Array.from({ length: STEPS }, (_, at) => Math.max(0, at - 48))
  const misses = hits.map((count, at) => (at < 48 ? 0 : 47 - count))
  const traffic = {
    hits: 1128,
    misses: 1128,
    writes: 40,
    refused: 2,
    readBytes: 2 ** 30,
    writtenBytes: 2 ** 20,
  }
  return { name, hits, misses, traffic }
}
const endpoint = { isOnline: true, isKeeper: true, isEndpoint: true, entries: 40 }
const DETAIL: CacheDetail = {
  name: 'main',
  quotaBytes: 2 ** 32,
  ageMs: 30 * 86_400_000,
  entries: 40,
  bytes: 2 ** 30,
  by: 'ann/local',
  createdAt: new Date(0).toISOString(),
  traffic: seriesOf('').traffic,
  history: {
    span: '1d',
    from: new Date(0).toISOString(),
    stepMs: 900_000,
    all: seriesOf('all'),
    tools: [seriesOf('bazel')],
    users: [seriesOf('oidc:ci/\x1b[2Jrepo:acme/shop:ref:refs/heads/main')],
    bytes: Array.from({ length: STEPS }, (_, at) => (at < 48 ? null : 2 ** 30)),
  },
  writers: [{ writer: 'token:ci', entries: 40, bytes: 2 ** 30 }],
  nodes: [
    { ...endpoint, name: 'e1', isOnline: false, url: 'https://e1.example' },
    { ...endpoint, name: 'e2', url: 'https://e2.example' },
  ],
  problems: ['e1 is offline'],
}

test('cache: show draws bars and charts, with gaps for periods without lookups', () => {
  const options = { style: { colour: false, unicode: true }, width: 80, nowWallMs: 43_200_000 }
  assert.equal(
    cacheLines(DETAIL, options).join('\n'),
    `main  created 12h00m ago by ann/local, max age 30d
  size      ██████░░░░░░░░░░░░░░░░░░  1 GiB of 4 GiB, 40 entries
  hit rate  ████████████░░░░░░░░░░░░  50% of 2256 lookups in the last 24 hours
  traffic   1 GiB read, 1 MiB written; 40 writes, 2 refused

  hit rate  ············▁▂▂▃▄▄▅▅▆▇▇█  0 to 100%
  lookups   ············████████████  up to 188 in 1h
  size      ············████████████  up to 1 GiB
            24 hours ago         now

TOOL   HIT RATE  OVER TIME     HITS  MISSES  WRITES  REFUSED   READ  WRITTEN
bazel       50%  ······▁▃▄▅▆█  1128    1128      40        2  1 GiB    1 MiB

USER                                        HIT RATE  OVER TIME     HITS  MISSES
oidc:ci/repo:acme/shop:ref:refs/heads/main       50%  ······▁▃▄▅▆█  1128    1128

WRITER    SHARE        SIZE  ENTRIES
token:ci  ██████████  1 GiB       40

NODE  STATE    ENTRIES  ROLE                         URL
e1    offline       40  endpoint, stores all values  https://e1.example
e2    online        40  endpoint, stores all values  https://e2.example

! e1 is offline`,
  )
})

test('cache: a hit rate is 100 only without a miss, and 0 only without a hit', () => {
  const rates = [
    [0, 0],
    [9999, 1],
    [1, 9999],
    [5, 0],
    [0, 5],
  ].map(([hits = 0, misses = 0]) => hitPercent({ hits, misses }))
  assert.deepEqual(rates, [null, 99, 1, 100, 0])
})

test('cache: invalid or dangerously ambiguous arguments are rejected', async () => {
  using place = new Workplace()
  for (const [line, message] of Object.entries({
    'cache rm main --by ci': /takes no --by/,
    'cache clear main --by=': /--by : expected a writer/,
    'cache clear ..': /the name of a cache has/,
    'cache create': /expected NAME/,
    'cache create main --quota 5': /a size from 64 KiB/,
    'cache set main': /--quota SIZE or --max-age TIME is missing/,
    'cache show main --span 1w': /one of 2h, 1d, 30d/,
    'cache purge main': /expected one of create, set, ls/,
    'cache setup make main': /expected one of bazel, ccache/,
    'cache setup nx main --url https://a$(b)': /expected https:/,
    'cache setup nx main --url https://ann:secret@a': /: --url: expected https:/,
    'cache setup ccache main --url https://a': /ccache does not speak TLS/,
    'token pass --write': /--write is for the token of a cache/,
    'token create --cache main': /--cache is for the token of a cache/,
    'token pass --cache=': /the name of a cache has/,
    'token pass --cache main --uses 1': /takes no --uses/,
    'token pass --cache main --name CI': /the name of a writer has/,
  })) {
    const { code, stdout, stderr } = await place.mesh(...line.split(' '))
    assert.deepEqual([code, stdout], [2, ''], line)
    assert.match(stderr, message)
  }
})

test('cache: setup picks an online endpoint and reads the token from the environment', async () => {
  await using daemon = await FakeDaemon.start()
  using place = new Workplace({ MESH_SOCKET: daemon.socket })
  daemon.answers.set('GET /api/caches/ID', () => DETAIL)
  const evaluated = async (variable: string, ...args: readonly string[]): Promise<string> => {
    const { stdout } = await place.mesh('cache', 'setup', ...args)
    const script = `sccache() { false; }\n${stdout}printf %s "$${variable}"`
    return execFileSync('/bin/sh', ['-c', script], {
      env: { MESH_CACHE_TOKEN: 'secret' },
    }).toString()
  }
  assert.equal(
    await evaluated('TURBO_API $TURBO_TOKEN $TURBO_CACHE', 'turbo', 'main'),
    'https://e2.example/cache/main secret local:rw,remote:r',
  )
  assert.equal(
    await evaluated('GOCACHEPROG', 'go', 'main'),
    'mesh cache go main --url https://e2.example',
  )
  assert.equal(
    await evaluated('CCACHE_REMOTE_STORAGE', 'ccache', 'main', '--write'),
    'http://127.0.0.1:1/cache/main|bearer-token=secret',
    'ccache gets the node of its machine',
  )
  assert.equal(
    await evaluated('SCCACHE_WEBDAV_ENDPOINT', 'sccache', 'main'),
    '',
    'an sccache whose server does not start is left without the cache',
  )
  const bazel = await place.mesh('cache', 'setup', 'bazel', 'main')
  assert.match(
    bazel.stdout,
    /^build --remote_cache=grpcs:\/\/e2\.example:443\nbuild --remote_instance_name=main$/m,
  )
  assert.match(bazel.stderr, /MESH_CACHE_TOKEN is not set/)
  assert.match((await place.mesh('cache', 'setup', 'gradle', 'main')).stdout, /push = false/)
})

test('cache: the settings shown in the manual match the output of mesh cache setup', () => {
  const page = readFileSync(new URL('../../../docs/cache-clients.md', import.meta.url), 'utf8')
  for (const tool of CACHE_CLIENT_TOOLS) {
    const origin = tool === 'ccache' ? 'http://127.0.0.1:7420' : 'https://cache.example.com'
    const text = TOOL_SETTINGS[tool]({ name: 'main', origin, mayWrite: true }).lines.join('\n')
    assert(page.includes(`\n${text}\n`), text)
  }
})

test('cache: changing a cache lists the nodes that have not confirmed the change', async () => {
  await using daemon = await FakeDaemon.start()
  using place = new Workplace({ MESH_SOCKET: daemon.socket })
  const removed = { entries: 1, bytes: 4096, writer: 'token:ci' }
  daemon.answers.set('POST /api/caches/ID/clear', () => ({
    cache: DETAIL,
    removed,
    unconfirmed: ['e1'],
    problems: [],
  }))
  const { code, stdout, stderr } = await place.mesh('cache', 'clear', 'main', '--by', 'ci')
  assert.deepEqual(
    [code, stdout],
    [0, 'removed 1 entry (4 KiB) that token:ci wrote from the cache main\n'],
  )
  assert.match(stderr, /^note: e1 did not confirm this\..*may still serve the removed entries\n$/)
})
