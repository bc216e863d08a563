/** The page of a build: a request to which jobs are added, with and without the report of its client. @tools */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { Locator, Page } from 'playwright-core'
import { PullingNode } from '../../bench/scheduler/farm/pulling-nodes.ts'
import { until } from '../../scripts/cluster.ts'
import { derivedId } from '../../src/base/random.ts'
import { fetchJobs } from '../../src/client/api/resolve-job.ts'
import { RequestView } from '../../src/wire/api/api.ts'
import type { BuildReport } from '../../src/wire/jobs/build-report.ts'
import { DERIVATIONS_MAX } from '../../src/wire/jobs/derivation.ts'
import { derivation, requestId, requestWire } from '../scheduler/samples.ts'
import { lacks } from '../support/needs.ts'
import { openBigMesh, type BigMesh } from './big-mesh.ts'
import { barriers, COLOUR_RULES, openTab } from './browser.ts'

const OPTIONS = { skip: lacks('/usr/bin/chromium') }
const ID = requestId('build')
const BOB = { user: 'bob', roles: ['client'], tags: [] } as const
const MARKUP = '<img src=x onerror=alert(1)>'
const LONG = `third_party/${'x'.repeat(200)}.c`
const ELEMENTS_MAX = 5_000

const REPORT: BuildReport = {
  counts: { localHit: 90, remoteHit: 1, remote: 30, local: 2, failed: 0 },
  misses: [
    {
      reason: 'util.h changed',
      count: 24,
      files: Array.from({ length: 20 }, (_, at) => `u${at}.c`),
    },
    { reason: `${MARKUP} changed`, count: 1, files: [MARKUP] },
    ...Array.from({ length: 6 }, (_, at) => ({
      reason: `${at}.h changed`,
      count: 1,
      files: [LONG],
    })),
  ],
  local: [{ reason: 'it uses __TIME__', count: 2, files: ['version.c', 'banner.c'] }],
  slowest: [
    { file: LONG, ms: 62_000, node: 'ci-0' },
    { file: MARKUP, ms: 3_000, node: null },
  ],
  failed: [],
  timing: {
    elapsedMs: 70_000,
    compileMs: { remote: 400_000, cached: 0, local: 0 },
    untimed: 0,
    estimatedAloneMs: { min: 200_000, max: 200_000 },
    estimatedWaitMs: { machine: 0, steps: 10_000, link: 0, workers: 60_000, order: 0, jobs: 0 },
    localCpus: 2,
    meshCpus: 8,
  },
}

/** Adds the compiles of `f<from>.o` and the following objects. */
async function add({ bench }: BigMesh, from: number, count: number): Promise<void> {
  const jobs = Array.from({ length: count }, (_, at) =>
    derivation(derivedId(`f${from + at}.o`, String(from + at), 10)),
  )
  const wire = requestWire(`part-${from}`, jobs, {
    user: 'ann',
    partOf: 'build',
    keepGoing: true,
    submittedAtWall: Date.now(),
  })
  await bench.owner.submit({ ...wire, graph: { ...wire.graph, name: 'app: make' } })
}

const report = ({ bench }: BigMesh, order: { report?: BuildReport; isLast: boolean }) =>
  bench.call(RequestView, 'POST', `/api/requests/${ID}/report`, order)

function startNode(
  { bench: { owner } }: BigMesh,
  name: string,
  outcome: 'built' | 'failed',
  cpus = 8,
): Disposable {
  const self = { peerId: 'root', name: 'root' }
  const node = new PullingNode({ owner, outcome, messages: 'objects', cpus, self }, name)
  node.start()
  return { [Symbol.dispose]: () => node.stop() }
}

const untilFinished = ({ bench }: BigMesh): Promise<true> =>
  until(
    'all jobs',
    async () => bench.owner.scheduler.state.requests.get(ID)?.unsettledCount === 0 || undefined,
  )

const cardOf = (page: Page, name: string): Locator =>
  page.locator('section', { has: page.getByRole('heading', { name, exact: true }) })

async function rowsOf(page: Page, name: string): Promise<string[]> {
  const rows = await cardOf(page, name).getByRole('listitem').allInnerTexts()
  return rows.map((row) => row.replaceAll(/\s+/g, ' '))
}

async function visit(page: Page): Promise<void> {
  await page.goto(new URL(`/requests/${ID}`, page.url()).href)
}

test('build: the page updates as jobs and reports arrive', OPTIONS, async (t) => {
  await using mesh = await openBigMesh()
  await add(mesh, 0, 3)
  await using tab = await openTab(await mesh.link())
  const { page } = tab
  const asked: string[] = []
  page.on('request', (request) => asked.push(request.url()))
  await visit(page)

  await t.test('without a report, the page shows job counts', async () => {
    await page.getByText('3 jobs so far: 3 waiting').waitFor()
    using _ = startNode(mesh, 'ci-0', 'built')
    await add(mesh, 3, 27)
    await page.getByText('30 jobs so far: 30 built').waitFor()
    await cardOf(page, 'Timeline')
      .getByRole('img', { name: /30 runs of jobs on 1 machine/ })
      .waitFor()
    assert.deepEqual(await rowsOf(page, 'Cache hits and misses'), ['built on the mesh 30 100%'])
    assert.equal((await rowsOf(page, 'Slowest jobs')).length, 10)
    await cardOf(page, 'Jobs').getByRole('link', { name: 'f29.o', exact: true }).waitFor()
    assert.equal(await page.getByRole('alert').count(), 0)
    assert.equal(await page.getByRole('heading', { name: /Graph|Critical path/ }).count(), 0)
    assert(!asked.some((url) => url.endsWith('/graph')))
  })

  await t.test(
    'the build page shows the statistics that the client reports, with HTML escaped',
    async () => {
      await report(mesh, { report: REPORT, isLast: false })
      await page
        .getByText('123 compiles so far: 90 local cache hits, 1 remote cache hit,')
        .waitFor()
      await page.getByText('hit rate 74%').waitFor()
      await cardOf(page, 'Build time').getByText('mesh saved an estimated 2m10s.').waitFor()
      assert.deepEqual(await rowsOf(page, 'What limited the build'), [
        'the workers 1m00s (estimate)',
        'other local steps 10s (estimate)',
      ])
      assert.deepEqual(await rowsOf(page, 'Cache hits and misses'), [
        'local cache hits 90 73%',
        'remote cache hits 1 1%',
        'compiled on the mesh 30 24%',
        'compiled locally 2 2%',
      ])
      assert.deepEqual((await rowsOf(page, 'Reasons for cache misses')).slice(0, 2), [
        '24 util.h changed u0.c, u1.c, u2.c, u3.c, u4.c, u5.c and 18 more',
        `1 ${MARKUP} changed ${MARKUP}`,
      ])
      await page.getByText('and 18 more').click()
      await page.getByText('u19.c and 4 more').waitFor()
      await page.getByRole('button', { name: 'All 8 reasons' }).click()
      await page.getByText('5.h changed').waitFor()
      assert.deepEqual(await rowsOf(page, 'Compiled locally'), [
        '2 it uses __TIME__ version.c, banner.c',
      ])
      assert.deepEqual(await rowsOf(page, 'Slowest files'), [
        `${LONG} 1m02s ci-0`,
        `${MARKUP} 3s (local)`,
      ])
      assert.equal(await page.locator('img').count(), 0)
    },
  )

  await t.test('the page is accessible, also in dark mode and on a phone', async () => {
    assert.deepEqual(await barriers(page), [])
    await page.emulateMedia({ colorScheme: 'dark' })
    await page.setViewportSize({ width: 360, height: 700 })
    assert.deepEqual(await barriers(page, COLOUR_RULES), [])
    assert.equal(await page.evaluate('document.documentElement.scrollWidth'), 360)
  })

  await t.test('checks are counted apart from compiles, and failures come first', async () => {
    const counts = { ...REPORT.counts, failed: 2 }
    const checks = { localHit: 10, remoteHit: 0, remote: 8, local: 0, failed: 2 }
    await report(mesh, { report: { ...REPORT, counts, checks }, isLast: false })
    await page.getByText('20 checks so far').waitFor()
    assert.deepEqual(await page.locator('main .counts').allInnerTexts(), [
      '20 checks so far: 2 failed, 10 local cache hits, 8 checked on the mesh',
      '105 compiles so far: 80 local cache hits, 1 remote cache hit, 22 compiled on the mesh, 2 compiled locally',
    ])
    assert.equal((await rowsOf(page, 'Cache hits and misses of checks'))[0], 'failed 2 10%')
    await cardOf(page, '2 checks failed').waitFor()
  })

  await t.test('the page of a Bazel build counts actions instead of compiles', async () => {
    const counts = { ...REPORT.counts, local: 0 }
    await report(mesh, { report: { ...REPORT, unit: 'action', counts }, isLast: false })
    await page
      .getByText('121 actions so far: 91 remote cache hits, 30 executed on the mesh')
      .waitFor()
    await page.getByRole('heading', { name: 'Slowest actions' }).waitFor()
  })

  await t.test("another user sees a build's jobs, but not its client's report", async () => {
    await using other = await openTab(await mesh.link(BOB))
    await visit(other.page)
    await other.page.getByText('Its logs and outputs are for ann').waitFor()
    await other.page.getByRole('heading', { name: 'Timeline' }).waitFor()
    assert.deepEqual(await rowsOf(other.page, 'Cache hits and misses'), [
      'built on the mesh 30 100%',
    ])
    assert.doesNotMatch(await other.page.locator('main').innerText(), /util\.h|version\.c/)
  })
})

for (const isHarmless of [false, true])
  test(
    `build: the page shows failed jobs when the build as a whole ${isHarmless ? 'succeeds' : 'fails'}`,
    OPTIONS,
    async () => {
      await using mesh = await openBigMesh()
      using _ = startNode(mesh, 'ci-0', 'failed')
      await add(mesh, 0, 25)
      await untilFinished(mesh)
      const failed = { counts: { ...REPORT.counts, failed: 26 }, failed: ['f0.c', MARKUP] }
      await report(mesh, { report: isHarmless ? REPORT : { ...REPORT, ...failed }, isLast: true })
      await using tab = await openTab(await mesh.link())
      const { page } = tab
      await visit(page)
      await page.getByText(/^\d+ compiles: /).waitFor()
      const logs = page.getByRole('link', { name: 'Whole log' })
      if (isHarmless)
        await page.getByText('and 24 more failed on the mesh, but the build').waitFor()
      else {
        await cardOf(page, '26 compiles failed').getByText(`f0.c, ${MARKUP} and 24 more`).waitFor()
        await page.getByText('A compile that ran only locally has no log here.').waitFor()
        assert.deepEqual(await barriers(page), [])
      }
      assert.equal(await logs.count(), isHarmless ? 0 : 2)
      assert.equal(await page.getByRole('button', { name: 'Retry' }).count(), 0)
      await page.getByRole('button', { name: /^Show \d+ (more )?logs/ }).click()
      await page.getByText('The list of jobs below has 5 more failures.').waitFor()
      assert.equal(await logs.count(), 20)
    },
  )

test(
  'build: a test that has failed on a worker has its output, and its job is marked',
  OPTIONS,
  async () => {
    await using mesh = await openBigMesh()
    using _ = startNode(mesh, 'ci-0', 'built')
    await add(mesh, 0, 5)
    await untilFinished(mesh)
    const counts = { localHit: 0, remoteHit: 0, remote: 4, local: 0, failed: 1 }
    const job = derivedId('f3.o', '3', 10)
    await report(mesh, {
      report: {
        counts,
        tests: { ...counts, failedOnMesh: 1 },
        failed: ['parser'],
        misses: [],
        local: [],
        slowest: [],
        failedOnWorkers: [{ test: 'parser', node: 'ci-0', job, outputTail: `got ${MARKUP}\n` }],
      },
      isLast: true,
    })
    await using tab = await openTab(await mesh.link())
    const { page } = tab
    await visit(page)
    await page.getByText('5 tests: 1 failed on the mesh, 4 more run on the mesh').waitFor()
    await cardOf(page, 'parser').getByText(`got ${MARKUP}`).waitFor()
    await page.getByRole('button', { name: 'failed 1' }).click()
    await cardOf(page, 'Jobs').getByText('f0.o').waitFor({ state: 'hidden' })
    await cardOf(page, 'Jobs').getByText('f3.o').waitFor()
  },
)

test(
  'build: a build of maximum size has a small page, and all its jobs can be listed',
  OPTIONS,
  async () => {
    await using mesh = await openBigMesh()
    using nodes = new DisposableStack()
    for (let at = 0; at < 20; at++) nodes.use(startNode(mesh, `ci-${at}`, 'built', 16))
    const PART = 1_000
    for (let from = 0; from < DERIVATIONS_MAX - PART; from += PART) {
      await add(mesh, from, PART)
      await untilFinished(mesh)
    }
    await using tab = await openTab(await mesh.link())
    const { page } = tab
    await visit(page)
    await page.getByText('19000 jobs so far: 19000 built').waitFor()
    await add(mesh, DERIVATIONS_MAX - PART, PART)
    await page.getByRole('button', { name: 'done 20000' }).waitFor()
    assert((await page.evaluate<number>('document.querySelectorAll("*").length')) < ELEMENTS_MAX)
    await page.getByLabel('Jobs by name').fill('f19999')
    await cardOf(page, 'Jobs').getByRole('link', { name: 'f19999.o', exact: true }).waitFor()

    await using other = await openTab(await mesh.link(BOB))
    await visit(other.page)
    await cardOf(other.page, 'Cache hits and misses').getByText('20000').waitFor()
    assert.equal(await other.page.getByRole('table').count(), 0)

    const jobs = await fetchJobs(
      { json: (schema, path) => mesh.bench.call(schema, 'GET', path) },
      { request: ID },
    )
    assert.equal(new Set(jobs.map(({ id }) => id)).size, DERIVATIONS_MAX)
    assert.equal(jobs.length, DERIVATIONS_MAX)
  },
)

test(
  'build page: details stay text, lead to filters, and are hidden from other users',
  OPTIONS,
  async () => {
    await using mesh = await openBigMesh()
    const details = {
      command: `make ${MARKUP}`,
      repository: 'https://git.example/team/app',
      commit: '4f2a9c1e',
      branch: MARKUP,
      user: 'ann',
      ciRun: 'data:text/html,run',
    }
    const verdict = { state: 'failed', exit: 2, text: 'make exited with 2' }
    await mesh.bench.call(RequestView, 'POST', '/api/builds', {
      id: ID,
      title: 'app: make',
      details,
      verdict,
    })
    await mesh.bench.call(RequestView, 'POST', '/api/builds', {
      id: requestId('other'),
      title: 'lib: make',
      details: { branch: 'main' },
    })
    await using tab = await openTab(await mesh.link())
    const { page } = tab
    await visit(page)
    await page.getByText('make exited with 2').waitFor()
    assert.deepEqual(
      (await page.locator('dd').allTextContents()).toSorted(),
      [verdict.text, ...Object.values(details)].toSorted(),
    )
    assert.equal(await page.locator('main img, a[href^="data:"]').count(), 0)
    await page.getByRole('link', { name: MARKUP }).click()
    await page.getByRole('link', { name: 'app: make' }).waitFor()
    assert.equal(await page.getByRole('link', { name: 'lib: make' }).count(), 0)

    const listed = async (query: string) =>
      (
        await mesh.bench.api.answer({
          verb: 'GET',
          path: `/api/requests${query}`,
          body: '',
          principal: BOB,
          hops: 0,
        })
      ).body
    assert.match(await listed(''), /app: make/)
    assert.doesNotMatch(await listed(''), /4f2a9c1e/)
    assert.deepEqual(JSON.parse(await listed('?commit=4f2a')), [])
  },
)
