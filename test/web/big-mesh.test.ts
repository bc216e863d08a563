/** Tests the dashboard with 500 machines and 6,000 jobs. @tools */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { PullingNode } from '../../bench/scheduler/farm/pulling-nodes.ts'
import { derivation } from '../scheduler/samples.ts'
import { lacks } from '../support/needs.ts'
import { openBigMesh } from './big-mesh.ts'
import { openTab } from './browser.ts'

const NODES = 500
const JOBS = 6_000
/** Maximum number of DOM elements on a page, regardless of the mesh's size. */
const ELEMENTS_MAX = 5_000

test(
  'big-mesh: pages stay small and update live',
  { skip: lacks('/usr/bin/chromium') },
  async () => {
    await using mesh = await openBigMesh()
    const { owner } = mesh.bench
    const jobs = Array.from({ length: JOBS }, (_, at) =>
      derivation(`unit-${at}`, { after: at < 600 ? [] : [`unit-${at - 500}`, `unit-${at - 600}`] }),
    )
    await mesh.bench.submit('chromium', jobs, { user: 'ann', submittedAtWall: Date.now() })
    const [request] = owner.scheduler.state.requests.values()
    assert(request !== undefined)
    const self = { peerId: 'root', name: 'root' }
    const nodes = Array.from(
      { length: NODES },
      (_, at) =>
        new PullingNode(
          { owner, outcome: 'built', messages: 'objects', cpus: 8, self },
          `ci-${at}`,
        ),
    )
    const isUnderWay = Promise.withResolvers<void>()
    const watching = owner.watch(request.wire.id, {
      onStep() {
        if (request.unsettledCount <= 0.8 * JOBS) isUnderWay.resolve()
      },
      onRequest() {},
    })
    for (const node of nodes) node.start()
    await isUnderWay.promise
    watching[Symbol.dispose]()
    for (const node of nodes) node.stop()

    await using tab = await openTab(await mesh.link())
    const { page } = tab
    const elements = () => page.evaluate<number>('document.querySelectorAll("*").length')
    await page.getByText('of 500').waitFor()
    await page.getByRole('link', { name: /^ci-499: / }).waitFor()
    assert((await elements()) < ELEMENTS_MAX)

    await page.getByRole('link', { name: 'chromium' }).click()
    const built = page.getByText(/^6000 jobs: \d+ built/)
    await built.waitFor()
    await page.getByText('Critical path').waitFor()
    assert((await elements()) < ELEMENTS_MAX)
    // The table's last row is rendered after scrolling to it.
    await page.getByRole('button', { name: /^all 6000/ }).waitFor()
    await page.evaluate('scrollTo(0, document.documentElement.scrollHeight)')
    await page.getByRole('table').getByText('done').last().waitFor()
    assert((await elements()) < ELEMENTS_MAX)
    await page.getByLabel('Jobs by name').fill('unit-5999')
    await page.getByRole('link', { name: 'unit-5999', exact: true }).last().waitFor()

    // A new request appears without a reload.
    await page.getByRole('link', { name: 'Overview' }).click()
    await page.getByText('Machine activity').waitFor()
    await mesh.bench.submit('firefox', [derivation('first')])
    await page.getByRole('link', { name: 'firefox' }).waitFor()
  },
)
