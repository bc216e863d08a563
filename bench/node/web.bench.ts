/**
 * Measures the dashboard in Chromium: asset size, time to first content, frame time of the task stream with 20,000
 * visible bars, and the daemon's cost per connected browser.
 */
import { setTimeout as delay } from 'node:timers/promises'
import { chromium, type Browser, type Page } from 'playwright-core'
import { z } from 'zod'
import { lastJson, openCluster } from '../../scripts/cluster.ts'
import { loadAssets } from '../../src/node/api/web/assets.ts'
import { derivation } from '../../test/scheduler/samples.ts'
import { PROGRAMS } from '../../test/support/programs.ts'
import { openBigMesh, type BigMesh } from '../../test/web/big-mesh.ts'
import { PullingNode } from '../scheduler/farm/pulling-nodes.ts'
import { ownCpuSeconds } from '../support/processes.ts'
import {
  figure,
  median,
  quantile,
  sized,
  timed,
  type Context,
  type Figures,
  type Subject,
} from '../subject.ts'

const BARS = sized(20_000, 10)
const REQUEST_JOBS = sized(10_000, 10)
/** Few enough machines that all their bars are visible. */
const NODES = 4
const CPUS = 4
const FRAMES_MS = 10_000
const WATCHERS = sized(5, 2)
const WATCH_MS = sized(10_000, 100)
/** A daemon reserves disk space a minute after its start. */
const SETTLED_MS = sized(70_000, 0)
const WARM_MS = sized(10_000, 0)
const LOADS = sized(9, 1)

/** A script that times each animation frame callback. */
const TIMING = `window.frames_ = []
const plain = requestAnimationFrame
window.requestAnimationFrame = (draw) => plain((at) => {
  const from = performance.now()
  draw(at)
  window.frames_.push(performance.now() - from)
})`

async function enter(browser: Browser, link: string): Promise<Page> {
  const page = await browser.newPage({ viewport: { width: 1280, height: 900 } })
  await page.addInitScript(TIMING)
  await page.goto(link)
  await page.waitForURL((to) => to.pathname !== '/login')
  return page
}

async function fill({ bench }: BigMesh, { signal }: Context): Promise<void> {
  const { owner } = bench
  const self = { peerId: 'root', name: 'root' }
  // Open the timeline first, so that it keeps the runs of requests that are later evicted.
  owner.timeline.view('', bench.owner.moment())
  for (let at = 0; at < NODES; at++)
    new PullingNode(
      { owner, outcome: 'built', messages: 'objects', cpus: CPUS, self },
      `ci-${at}`,
    ).start()
  for (let at = 0; at < BARS; at += REQUEST_JOBS) {
    const jobs = Array.from({ length: REQUEST_JOBS }, (_, job) => derivation(`unit-${at + job}`))
    await bench.submit(`request ${at}`, jobs, { submittedAtWall: Date.now() })
    while (owner.scheduler.state.requests.values().some(({ state }) => state === 'active'))
      await delay(20, undefined, { signal })
  }
}

async function ofStream(browser: Browser, context: Context): Promise<Figures> {
  await using mesh = await openBigMesh()
  await fill(mesh, context)
  const page = await enter(browser, await mesh.link())
  const loads: number[] = []
  for (let load = 0; load < LOADS; load++)
    loads.push(
      await timed(async () => {
        await page.reload({ waitUntil: 'commit' })
        await page.getByRole('link', { name: /^request / }).waitFor()
      }),
    )
  await page.getByRole('button', { name: '5 min', exact: true }).click()
  await delay(sized(2_000, 0))
  await page.evaluate('window.frames_ = []')
  await delay(FRAMES_MS, undefined, { signal: context.signal })
  const frames = z.array(z.number()).parse(await page.evaluate('window.frames_'))
  await page.close()
  return {
    'to the latest requests, p50': figure(median(loads), 'ms'),
    'frame of 20,000 bars, p50': figure(quantile(frames, 0.5), 'ms'),
    'frame of 20,000 bars, p95': figure(quantile(frames, 0.95), 'ms'),
  }
}

async function ofWatchers(browser: Browser, { signal }: Context): Promise<Figures> {
  await using cluster = await openCluster('mesh-bench-web', { signal, programs: PROGRAMS })
  const root = await cluster.start({ name: 'root', role: 'root,store' })
  const used = async (): Promise<number> => {
    const before = ownCpuSeconds(root.pid)
    const tookMs = await timed(() => delay(WATCH_MS, undefined, { signal }))
    return ((ownCpuSeconds(root.pid) - before) * 1e6) / tookMs
  }
  await delay(SETTLED_MS, undefined, { signal })
  const alone = await used()
  const costs: number[] = []
  for (let count = 0; count < WATCHERS; count++) {
    const { url } = z
      .object({ url: z.string() })
      .parse(lastJson(await cluster.mesh(root, ['dashboard', '--json'])))
    await enter(browser, url)
    if (count === 0 || count === WATCHERS - 1) {
      await delay(WARM_MS, undefined, { signal })
      costs.push((await used()) - alone)
    }
  }
  const [first = 0, all = 0] = costs
  return {
    'daemon for the first browser that watches': figure(first, 'ms/s'),
    'daemon for each further one': figure((all - first) / (WATCHERS - 1), 'ms/s'),
  }
}

export const subject: Subject = {
  name: 'web',
  async run(context) {
    const { 'app.js': script, 'app.css': style } = await loadAssets()
    const browser = await chromium.launch({
      executablePath: '/usr/bin/chromium',
      args: ['--no-sandbox'],
    })
    try {
      return {
        'script and style, gzip': figure((script.gzip.length + style.gzip.length) / 1000, 'kB'),
        ...(await ofStream(browser, context)),
        ...(await ofWatchers(browser, context)),
      }
    } finally {
      await browser.close()
    }
  },
}
