/** Tests the dashboard of a real mesh in a real browser: all pages, operator actions, and node outages. @tools */
import assert from 'node:assert/strict'
import { appendFileSync } from 'node:fs'
import { resolve } from 'node:path'
import { test } from 'node:test'
import { z } from 'zod'
import { lastJson } from '../../scripts/cluster.ts'
import { NodeView, Status } from '../../src/wire/api/api.ts'
import { AuditEntry } from '../../src/wire/trust/audit-entries.ts'
import { openMesh, startPair, until } from '../e2e/meshes.ts'
import { lacks } from '../support/needs.ts'
import { barriers, COLOUR_RULES, openTab, WIDER } from './browser.ts'

const GRAPH = `mesh = 1
[derivation.lib]
builder = "/bin/sh"
args = ["-c", "echo compiling lib; echo lib > $out"]
sealed = false
[derivation.app]
builder = "/bin/sh"
args = ["-c", "seq 300; printf 'app.c:7:1: \\\\033[31merror:\\\\033[0m no member named <b>x</b>\\\\n' >&2; exit 3"]
inputs.lib = { output = "lib.out" }
sealed = false
[derivation.docs]
builder = "/bin/sh"
args = ["-c", "echo docs > $out"]
sealed = false
`
const endless = (name: string): string => `mesh = 1
[derivation.${name}]
builder = "/bin/sh"
args = ["-c", "echo begun; sleep 300"]
sealed = false
`

/** A script that reports whether an overflowing log is scrolled to its end. */
const IS_AT_END = `(() => {
  const { scrollTop, clientHeight, scrollHeight } = document.querySelector('.failure pre')
  return scrollTop > 0 && scrollTop + clientHeight >= scrollHeight - 1
})()`
/** A script that lengthens one bar's label, then counts distinct left edges, bars and truncated names. */
const BARS = `(() => {
  document.querySelector('.path .number').textContent = '1,234.5 MiB in 12,345 blobs'
  const lefts = [...document.querySelectorAll('.path .length')].map((one) => one.getBoundingClientRect().left)
  const names = [...document.querySelectorAll('.path li > :first-child')]
  return {
    places: new Set(lefts).size,
    bars: lefts.length,
    cut: names.filter((one) => one.scrollWidth > one.clientWidth && getComputedStyle(one).overflow === 'hidden').length,
  }
})()`
/** Resolves when the effects of the last redraw have run. */
const DRAWN = 'new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)))'
const Link = z.object({ url: z.string() })

test(
  'dashboard: works at the root of a mesh with one worker',
  { skip: lacks('/usr/bin/chromium') },
  async (t) => {
    await using mesh = await openMesh(t)
    const root = await mesh.start({ name: 'root', role: 'root,store', isProcess: true })
    const { desk } = await startPair(mesh, root)
    const operator = mesh.desk(root)
    const { url } = Link.parse(lastJson(await operator.mesh('dashboard', '--json')))
    await using tab = await openTab(url)
    const { page } = tab
    const home = new URL('/', page.url()).href

    await t.test('a failed request leads to the error line in two clicks', async () => {
      assert.equal((await desk.mesh('submit', desk.write('site.mesh.toml', GRAPH), '-k')).code, 1)
      await page.getByRole('link', { name: 'site.mesh.toml' }).click()
      assert.match(page.url(), /\/requests\/r-\w+$/)
      await page.getByText('exit 3 on w1').waitFor()
      assert.equal(await page.evaluate(IS_AT_END), true)
      // The user clicks before the log has loaded.
      const pressed = Promise.withResolvers<void>()
      const logs = /\/api\/jobs\/j-\w+\/log\?/
      await page.route(logs, async (route) => {
        await pressed.promise
        await route.continue()
      })
      await page.getByRole('link', { name: 'Whole log' }).click()
      assert.match(page.url(), /\/jobs\/j-\w+$/)
      await page.getByRole('button', { name: 'First error' }).click()
      pressed.resolve()
      const marked = page.locator('.is-marked')
      assert.equal(
        await marked.locator('code').textContent(),
        'app.c:7:1: error: no member named <b>x</b>',
      )
      assert.equal(await marked.locator('.fg1').textContent(), 'error:')
      await page.unroute(logs)
      // The line's URL is a permalink.
      await marked.getByRole('link').click()
      await page.reload()
      await page.locator('.is-marked').getByText('no member').waitFor()
    })

    await t.test('every page shows its content and passes the accessibility checks', async () => {
      const [request, job] = [await desk.request(), await desk.job('app')]
      const places: readonly (readonly [path: string, text: string])[] = [
        ['/', 'Machine activity'],
        ['/requests', 'site.mesh.toml'],
        [`/requests/${request?.id}`, 'Timeline'],
        [`/jobs/${job.id}`, 'no member named'],
        ['/queue', 'The queue is empty.'],
        ['/nodes', 'Topology'],
        ['/nodes/w1', 'CPUs for builds'],
        ['/store', 'Machines that store outputs for others'],
        ['/members', 'Join tokens'],
        ['/audit', 'submit'],
        ['/nodes/nobody', 'The mesh knows no node of this name'],
        ['/requests/r-nothing', 'no request'],
      ]
      const { width, height } = page.viewportSize() ?? assert.fail('the page has a size')
      for (const [path, text] of places) {
        await page.goto(new URL(path, home).href)
        await page.getByText(text).first().waitFor()
        assert.deepEqual(await barriers(page), [], path)
        // Dark mode changes only colors, so check only the color rules.
        await page.emulateMedia({ colorScheme: 'dark' })
        assert.deepEqual(await barriers(page, COLOUR_RULES), [], `${path}, dark`)
        await page.setViewportSize({ width: 380, height: 800 })
        const wider = await page.evaluate(WIDER)
        assert.equal(wider, 0, `${path} is wider than a phone`)
        await page.setViewportSize({ width, height })
        await page.emulateMedia({ colorScheme: 'light' })
      }
    })

    await t.test(
      'on a phone, names are not truncated, bars are aligned and elements do not touch',
      async () => {
        const size = page.viewportSize() ?? assert.fail('the page has a size')
        const phone = { width: 390, height: 844 }
        await page.goto(new URL(`/requests/${(await desk.request())?.id}`, home).href)
        await page.getByText('Critical path').waitFor()
        for (const viewport of [size, phone]) {
          await page.setViewportSize(viewport)
          assert.deepEqual(await page.evaluate(BARS), { places: 1, bars: 2, cut: 0 })
        }
        const boxOf = async (selector: string) =>
          (await page.locator(selector).first().boundingBox()) ?? assert.fail(`${selector} is seen`)
        await page.goto(new URL('/requests', home).href)
        await page.getByText('site.mesh.toml').waitFor()
        assert((await boxOf('td.main a')).height < 25, 'the name has one line')
        await page.goto(new URL('/nodes/w1', home).href)
        await page.getByText('CPUs for builds').waitFor()
        const [field, card] = [await boxOf('.head input'), await boxOf('.card')]
        assert(card.y - field.y - field.height >= 8, 'the field is apart from the card')
        await page.setViewportSize(size)
      },
    )

    await t.test('filters and selections are kept in the URL', async () => {
      const job = await desk.job('app')
      await page.goto(new URL(`/requests/${job.request}`, home).href)
      await page.getByRole('button', { name: 'failed 1' }).click()
      await page.getByLabel('Jobs by name').fill('ap')
      const isKept = async (): Promise<void> => {
        await page.getByRole('button', { name: 'failed 1', pressed: true }).waitFor()
        assert.equal(await page.getByLabel('Jobs by name').inputValue(), 'ap')
        assert.equal(await page.title(), 'site.mesh.toml · mesh')
      }
      await isKept()
      await page.reload()
      await isKept()
      await page.locator('td.main').getByRole('link', { name: 'app' }).click()
      await page.getByText('no member named').waitFor()
      await page.goBack()
      await isKept()

      // For a job with two attempts, a line's link refers to the attempt being viewed.
      assert.equal((await desk.mesh('retry', job.id)).code, 0)
      await page.goto(new URL(`/jobs/${job.id}`, home).href)
      await page.getByText('Log of run 2').waitFor()
      await page.getByRole('button', { name: 'Show its log' }).click()
      await page.getByText('Log of run 1').waitFor()
      await page.getByRole('button', { name: 'First error' }).click()
      await page.locator('.is-marked').getByRole('link').click()
      assert.match(page.url(), /\?run=1#L\d+$/)
      await page.reload()
      await page.getByText('Log of run 1').waitFor()
      await page.locator('.is-marked').getByText('no member').waitFor()
      const plain = await page.getByRole('link', { name: 'Plain text' }).getAttribute('href')
      assert.equal(plain, `/logs/${job.id}?attempt=1`)
    })

    await t.test('each problem is listed once on the overview', async () => {
      const graph = `${endless('nowhere')}needs.features = ["none-has-it"]\n`
      await desk.mesh('submit', desk.write('nowhere.mesh.toml', graph), '--detach')
      await until('a problem', async () => {
        const { problems } = (await operator.ask(Status, '/api/status')) ?? {}
        return problems?.some((text) => text.includes('none-has-it')) === true ? true : undefined
      })
      await page.goto(home)
      const lines = page.locator('.attention li').filter({ hasText: 'none-has-it' })
      await lines.first().waitFor()
      assert.equal(await lines.count(), 1)
      assert.equal((await desk.mesh('cancel', 'nowhere.mesh.toml')).code, 0)
      // A job that never ran has no log link.
      assert.equal((await desk.mesh('submit', 'nowhere.mesh.toml', '--no-wait')).code, 4)
      await page.goto(new URL(`/requests/${(await desk.request())?.id}`, home).href)
      await page.locator('.failure').getByText('none-has-it').waitFor()
      assert.equal(await page.getByRole('link', { name: 'Whole log' }).count(), 0)
    })

    await t.test(
      'operator actions work like their CLI commands and appear in the audit log',
      async () => {
        await page.goto(home)
        const press = (name: string | RegExp) => page.getByRole('button', { name }).click()
        await desk.mesh('submit', desk.write('slow.mesh.toml', endless('slow')), '--detach')
        await desk.untilJob('slow', 'building')
        await page.getByRole('link', { name: 'slow.mesh.toml' }).click()

        await page.getByLabel('Priority').fill('80')
        await page.getByLabel('Priority').blur()
        await desk.untilRequest('of priority 80', ({ priority }) => priority === 80)
        await press('Hold')
        await desk.untilRequest('held', ({ held }) => held !== undefined)
        await press('Release')
        await desk.untilRequest('released', ({ held }) => held === undefined)
        await press('Cancel')
        await press('Cancel 1 job?')
        await desk.untilRequest('cancelled', ({ state }) => state === 'cancelled')
        await press('Retry')
        await desk.untilJob('slow', 'building')
        await page.getByRole('link', { name: 'slow', exact: true }).first().click()
        await page.getByText('begun').waitFor()
        await press('Cancel')
        await press('Cancel it?')
        await desk.untilRequest('cancelled', ({ state }) => state === 'cancelled')

        await page.goto(new URL('/nodes/w1', page.url()).href)
        const untilNode = (what: string, is: (node: NodeView) => boolean) =>
          until(what, async () => {
            const nodes = await desk.ask(z.array(NodeView), '/api/nodes')
            return nodes?.find((node) => node.name === 'w1' && is(node))
          })
        await page.getByLabel('CPUs for builds').press('ArrowLeft')
        await untilNode('one processor', ({ slots }) => slots?.cpus === 1)
        await press('Automatic')
        await untilNode('all processors', ({ slots }) => slots === undefined)
        await page.getByLabel('Reason').fill('new kernel')
        await press('Drain')
        await untilNode('a drain', ({ drain }) => drain?.reason === 'new kernel')
        await press('Undrain')
        await untilNode('no drain', ({ drain }) => drain === undefined)

        // The audit entry is written after the action takes effect, so poll for it.
        const deeds = await until('the last order in the log', async () => {
          const found = z.array(AuditEntry).parse(await operator.ask(z.unknown(), '/api/deeds'))
          return found.some(({ did }) => did === 'undrain') ? found : undefined
        })
        assert.deepEqual(
          deeds.filter(({ by }) => by === 'root/local').map(({ did }) => did),
          [
            'undrain',
            'drain',
            'slots',
            'slots',
            'cancel',
            'retry',
            'cancel',
            'release',
            'hold',
            'boost',
          ],
        )
      },
    )

    await t.test('a live update preserves text that the user is typing', async () => {
      await page.goto(new URL('/requests', home).href)
      const user = page.getByPlaceholder('anybody, or ann*')
      await page.getByRole('link', { name: 'slow.mesh.toml' }).first().waitFor()
      await user.fill('ann')
      await desk.mesh('submit', desk.write('typed.mesh.toml', endless('typed')), '--detach')
      await page.getByRole('link', { name: 'typed.mesh.toml' }).waitFor()
      assert.equal(await user.inputValue(), 'ann')
      await user.blur()
      await page.waitForURL(/user=ann/)

      await page.goto(new URL(`/requests/${(await desk.request())?.id}`, home).href)
      const priority = page.getByLabel('Priority')
      await priority.fill('70')
      assert.equal((await desk.mesh('hold', 'typed.mesh.toml')).code, 0)
      await page.getByRole('button', { name: 'Release' }).waitFor()
      assert.equal(await priority.inputValue(), '70')
      await priority.blur()
      await desk.untilRequest('of priority 70', (request) => request.priority === 70)
      assert.equal((await operator.mesh('boost', 'typed.mesh.toml', '60')).code, 0)
      await until(
        'the priority that another user has set',
        async () => (await priority.inputValue()) === '60' || undefined,
      )
      assert.equal((await desk.mesh('cancel', 'typed.mesh.toml')).code, 0)

      await page.goto(new URL('/nodes/w1', home).href)
      const slider = page.getByLabel('CPUs for builds')
      await slider.hover({ position: { x: 2, y: 8 } })
      await page.mouse.down()
      assert.equal((await operator.mesh('slots', 'w1', '1')).code, 0)
      await page.getByText('Set by').waitFor()
      await page.evaluate(DRAWN)
      assert.equal(await slider.inputValue(), '0')
      await page.mouse.up()
      await until('no processor', async () => {
        const nodes = await desk.ask(z.array(NodeView), '/api/nodes')
        return nodes?.find(({ name, slots }) => name === 'w1' && slots?.cpus === 0)
      })
      assert.equal((await operator.mesh('slots', 'w1', 'auto')).code, 0)
    })

    await t.test('the page reconnects and updates after its node restarts', async () => {
      await page.goto(home)
      await page.getByText('live', { exact: true }).waitFor()
      const spoken = desk.write('spoken', 'before\n')
      const path = resolve(desk.directory, spoken)
      const graph = endless('talk').replace('echo begun; sleep 300', `tail -f ${path}`)
      await desk.mesh('submit', desk.write('talk.mesh.toml', graph), '--detach')
      await using log = await tab.context.newPage()
      await log.goto(new URL(`/jobs/${(await desk.untilJob('talk', 'building')).id}`, home).href)
      await log.getByText('before', { exact: true }).waitFor()
      // A starting node answers 503 only briefly, so a retry could miss that.
      await log.route(/\/log\?/, (route) => route.fulfill({ status: 503 }), { times: 1 })
      tab.expectSilence()
      await root.kill()
      await page.getByText(/^no answer for/).waitFor()
      await log.getByText('reconnecting').waitFor()
      await log.getByRole('button', { name: 'Cancel' }).click()
      await log.getByRole('button', { name: 'Cancel it?' }).click()
      await log.getByText('the node does not answer').waitFor()
      appendFileSync(path, 'meanwhile\n')
      const [port = ''] = /\d+$/.exec(root.file.http) ?? []
      const again = await mesh.start({
        name: 'root',
        role: 'root,store',
        isProcess: true,
        listen: root.file.listen[0]?.replace(/\/p2p\/.*/, '') ?? '',
        args: ['--http', `127.0.0.1:${port}`],
      })
      // The session survives the restart, and the page reconnects by itself.
      await page.getByText('live', { exact: true }).waitFor()
      const later = mesh.desk(again)
      await later.untilReady('w1')
      await log.getByText('meanwhile').waitFor()
      assert.deepEqual(await log.locator('.line code').allTextContents(), ['before', 'meanwhile'])
      await log.getByText('the node does not answer').waitFor({ state: 'detached' })
      await later.mesh('submit', later.write('later.mesh.toml', GRAPH), '--detach')
      await page.getByRole('link', { name: 'later.mesh.toml' }).waitFor()
    })
  },
)
