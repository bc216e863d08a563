/** Follows jobs in Chromium behind nginx with TLS, in a mesh with two roots and an OIDC provider. @tools */
import assert from 'node:assert/strict'
import { appendFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import type { Page } from 'playwright-core'
import { z } from 'zod'
import { lastJson } from '../../scripts/cluster.ts'
import { RequestView } from '../../src/wire/api/api.ts'
import { CreateBearerTokenResponse } from '../../src/wire/api/members.ts'
import { order } from '../e2e/caches/cache-client.ts'
import { openJobClient } from '../e2e/job-client.ts'
import { joinRoot } from '../e2e/join-root.ts'
import { freePort, openMesh, problem, until } from '../e2e/meshes.ts'
import { runNginx } from '../e2e/nginx.ts'
import { printed, SeveralRoots, untilRoots } from '../e2e/roots/several-roots.ts'
import { startEtcd } from '../support/etcd.ts'
import { lacks } from '../support/needs.ts'
import { certify } from '../support/test-authority.ts'
import { openTab } from './browser.ts'
import { nginxTextOfManual } from './manual-nginx.ts'
import { logInAs, startLoginProvider } from './oidc-login.ts'

const DESKTOP = { width: 1280, height: 800 }
const PHONE = { width: 390, height: 844 }
/** A busy test machine must not end a term by itself. */
const LEASE = ['--etcd-lease', '6s']

const job = (name: string, script: string, more = ''): string => `[derivation.${name}]
builder = "/bin/sh"
args = ["-c", '${script}']
env.PATH = "/usr/bin:/bin"
sealed = false
${more}
`

/** Waits until the line is in the window, and neither clipped by the log's box nor covered. */
async function untilSeen(page: Page, line: number, isMarked = false): Promise<void> {
  const script = `[...document.querySelectorAll('.line${isMarked ? '.is-marked' : ''} > a')].some((number) => {
    const { left, top, bottom } = number.getBoundingClientRect()
    return number.textContent === '${line}' &&
      [top + 2, bottom - 2].every((y) => document.elementFromPoint(left + 2, y) === number)
  })`
  // The script fails while a login navigates.
  await until(
    `line ${line} in the window`,
    async () => (await page.evaluate(script).catch(() => false)) === true || undefined,
  )
}

test(
  'job pages: logs, waits and actions work behind a proxy, and through a fail-over',
  { skip: lacks('/usr/bin/chromium', 'nginx', 'openssl', 'etcd', 'etcdctl') },
  async (t) => {
    await using mesh = await openMesh(t)
    await using etcd = await startEtcd(mesh.directory, { count: 1 })
    const port = await freePort()
    const origin = `https://mesh.localhost:${port}`
    const flags = [...LEASE, '--config', await startLoginProvider(t, origin)]
    const roots = new SeveralRoots(mesh)
    const first = await roots.start('r1', '--etcd', etcd.urls.join(), ...flags)
    await Promise.all([
      joinRoot(mesh, first, { name: 'w1', role: 'worker' }),
      joinRoot(mesh, first, { name: 'front', role: 'store,client,operator' }),
      roots.add('r2', ...flags),
    ])
    const [front] = await Promise.all([
      mesh.start({ name: 'front', args: ['--http-url', origin] }),
      mesh.start({ name: 'w1', cpus: 1, args: ['--isolation', 'host'] }),
    ])
    const tls = certify(mesh.directory, '127.0.0.1')
    await using _ = await runNginx(mesh.directory, {
      text: nginxTextOfManual(),
      port,
      replacements: {
        'listen 443': `listen 127.0.0.1:${port}`,
        'Host mesh.example': `Host mesh.localhost:${port}`,
        '/etc/ssl/mesh.example.pem': tls.certificate,
        '/etc/ssl/mesh.example.key': tls.key,
        'http://127.0.0.1:7420': front.file.http,
      },
    })
    const desk = mesh.desk(front)
    await desk.untilReady('w1')
    const { url } = z
      .object({ url: z.string() })
      .parse(lastJson(await desk.mesh('dashboard', '--json')))
    await using tab = await openTab(url, { ignoreHTTPSErrors: true, viewport: DESKTOP })
    const { page } = tab
    // A confirmation and the outcome of an action are shown for 4 s, which a busy machine exceeds.
    await page.addInitScript(`{ const real = setTimeout
      globalThis.setTimeout = (run, ms, ...rest) => real(run, ms === 4000 ? 120000 : ms, ...rest) }`)
    const browser = tab.context.browser() ?? assert.fail('there is no browser')
    const graph = (name: string, ...jobs: readonly string[]): string =>
      desk.write(`${name}.mesh.toml`, `mesh = 1\n${jobs.join('')}`)
    const visit = async (name: string, rest = ''): Promise<void> => {
      await page.goto(`${origin}/jobs/${(await desk.job(name)).id}${rest}`)
    }
    const button = (name: string) => page.getByRole('button', { name, exact: true })

    // These short jobs also give the root durations that say nothing about the later jobs.
    const broken = graph(
      'broken',
      job('lib', 'seq 58; echo "lib.c:1: error: no"; seq 60 61; exit 1'),
      job('app', 'cp $lib $out', 'inputs.lib = { output = "lib.out" }'),
      ...[1, 2, 3, 4, 5, 6, 7, 8].map((at) => job(`short${at}`, `echo ${at} > $out`)),
    )
    assert.equal((await desk.mesh('submit', broken, '-k')).code, 1)

    await t.test(
      'the end of a log, and a marked line, are in the window and in the URL',
      async () => {
        for (const viewport of [PHONE, DESKTOP]) {
          await page.setViewportSize(viewport)
          await visit('lib')
          await untilSeen(page, 62)
          await button('First error').click()
          await untilSeen(page, 59, true)
          assert.match(page.url(), /\?run=1#L59$/)
          await page.getByLabel('Search the log').fill('17')
          await button('Next').click()
          await untilSeen(page, 17, true)
          assert.match(page.url(), /#L17$/)
          // Only the fragment changes, so the page stays loaded.
          await visit('lib', '?run=1#L3')
          await untilSeen(page, 3, true)
          await page.goto(`${origin}/audit`)
          await page.getByText('by itself (--audit).').waitFor()
          await visit('lib', '#L59')
          await untilSeen(page, 59, true)
        }
      },
    )

    await t.test('a blocked job links to the failure', async () => {
      await visit('app')
      await page.locator('.notice').getByRole('link', { name: 'lib' }).click()
      await page.getByText('error: no').waitFor()
      await button('Retry').waitFor()
    })

    await t.test('a compile of a finished build cannot be retried', async () => {
      const build = await openJobClient(t, front, { isResident: false })
      await build.run('main.o', 'echo broken; exit 1')
      await build[Symbol.asyncDispose]()
      const ask = () => desk.ask(RequestView, `/api/requests/${build.id}`)
      const { endedAt } = await desk.untilRequest('closed', ({ isOpen }) => isOpen === false)
      const { id } = await desk.job('main.o')
      // The request is the last answer that the buttons depend on.
      await page.goto(`${origin}/jobs/${id}`)
      await page.locator('.head .actions').waitFor({ state: 'attached' })
      await page.getByText('broken', { exact: true }).waitFor()
      assert.equal(await button('Retry').count(), 0)
      for (const target of [id, build.id])
        assert.match(problem(await desk.mesh('retry', target, '--json')).message, /has ended/)
      assert.equal((await ask())?.endedAt, endedAt)
    })

    await t.test('a refused log is not called empty', async () => {
      await joinRoot(mesh, first, { name: 'bob', role: 'client' })
      const bob = await mesh.start({ name: 'bob', listen: 'none' })
      await mesh.desk(first).untilReady('bob')
      const { pass } = CreateBearerTokenResponse.parse(
        await order(bob, 'passes', { ttlMs: 600_000 }),
      )
      await using other = await browser.newPage({ ignoreHTTPSErrors: true })
      await other.goto(`${origin}/jobs/${(await desk.job('lib')).id}`)
      await other.getByLabel('Token').fill(pass)
      await other.getByRole('button', { name: 'Log in', exact: true }).click()
      await other.locator('.log .problem').waitFor()
      assert.equal(await other.getByText('The log is empty.').count(), 0)
      await bob.stop()
    })

    const spoken = join(mesh.directory, 'spoken')
    let lineCount = 0
    /** Makes the running job print more lines, each of which is its own number. */
    const speak = (count: number): void =>
      appendFileSync(spoken, Array.from({ length: count }, () => `${++lineCount}\n`).join(''))
    writeFileSync(spoken, '')
    speak(2)
    const live = graph(
      'live',
      job('talk', `tail -n +1 -f ${spoken}`),
      job('after', 'cp $talk $out', 'inputs.talk = { output = "talk.out" }'),
    )
    await printed(desk, 'submit', live, '--detach')
    const talk = await desk.untilJob('talk', 'building')

    // This session runs out during the next steps.
    const link = `${origin}/jobs/${talk.id}?run=1#L2`
    await using guest = await browser.newPage({ ignoreHTTPSErrors: true })
    await guest.goto(link)
    await logInAs(guest, 'brief')
    await untilSeen(guest, 2, true)

    await t.test('the overview counts a job that waits for an input', async () => {
      await page.goto(origin)
      const tile = page.locator('.tiles li', { hasText: 'Jobs waiting' })
      await tile.getByText('what for').waitFor()
      await tile.locator('b', { hasText: /^1$/ }).waitFor()
    })

    await t.test(
      'a card gives no estimate without a basis, and says when the job fails',
      async () => {
        const waiting = graph(
          'waiting',
          job('behind', 'echo > $out'),
          job('nowhere', 'echo > $out', 'needs.features = ["none-has-it"]'),
        )
        await printed(desk, 'submit', waiting, '--detach')
        await visit('behind')
        await page.getByText('expected start unknown').waitFor()
        assert.equal(await page.getByText(/in about|it fails in/).count(), 0)
        await visit('nowhere')
        await page.getByText(/it fails in [0-5]m\d+s \(wait limit 5m\)/).waitFor()
      },
    )

    await t.test('a priority out of range is not sent', async () => {
      await page.goto(`${origin}/requests/${(await desk.job('behind')).request}`)
      const field = page.getByLabel('Priority')
      for (const text of ['500', '', '1.5']) {
        await field.fill(text)
        await field.press('Enter')
        await page.locator('input[type=number]:invalid').waitFor()
      }
      await field.fill('80')
      await field.press('Enter')
      await page.getByText('priority set').waitFor()
      // The tab would also report the error status of a refused call.
      await desk.untilRequest('of priority 80', ({ priority }) => priority === 80)
    })

    await t.test('a double click confirms nothing, and a job says who cancelled it', async () => {
      await visit('behind')
      await button('Cancel').dblclick()
      await button('Cancel it?').waitFor()
      assert.equal((await desk.job('behind')).state, 'waiting')
      await button('Cancel it?').click()
      await page.getByText(/It was cancelled by front/).waitFor()
      await printed(desk, 'cancel', 'waiting.mesh.toml')
      await visit('nowhere')
      await page.getByText(/It was cancelled by front/).waitFor()
    })

    await t.test('on a phone, the table of requests shows its last column', async () => {
      await page.setViewportSize(PHONE)
      for (const path of ['/requests', '/']) {
        await page.goto(origin + path)
        await page.locator('.state-cancelled').waitFor()
        const cut = `(({ scrollWidth, clientWidth }) => scrollWidth - clientWidth)(document.querySelector('td.main').closest('.scroll'))`
        assert.equal(await page.evaluate(cut), 0, path)
      }
      await page.setViewportSize(DESKTOP)
    })

    await t.test('Enter drains a node, and the reason is not offered again', async () => {
      await page.goto(`${origin}/nodes/w1`)
      await page.getByLabel('Reason').fill('new kernel')
      await page.getByLabel('Reason').press('Enter')
      await page.locator('.notice', { hasText: 'new kernel' }).waitFor()
      await button('Undrain').click()
      await page.getByText('new kernel').waitFor({ state: 'detached' })
      assert.equal(await page.getByLabel('Reason').inputValue(), '')
    })

    await t.test(
      'at the end of its time, a login closes the page, and the next returns there',
      async () => {
        await guest.getByText('You are not logged in here.').waitFor({ timeout: 60_000 })
        const status = `fetch('/api/jobs/${talk.id}/log').then(({ status }) => status)`
        assert.equal(await guest.evaluate(status), 403)
        // The provider still knows the visitor.
        await guest.getByRole('button', { name: 'Log in with team' }).click()
        await untilSeen(guest, 2, true)
        assert.equal(guest.url(), link)
        await guest.close()
      },
    )

    await t.test('a live log goes on through a fail-over, without a gap or a repeat', async () => {
      await untilRoots(desk, 'r1:leader', 'r2:standby')
      await visit('talk')
      await untilSeen(page, 2)
      speak(48)
      await untilSeen(page, 50)
      tab.expectSilence()
      await roots.kill('r1')
      speak(25)
      await roots.leader()
      speak(25)
      await page.getByText('100 lines').waitFor({ timeout: 90_000 })
      await untilSeen(page, 100)
      // One script reads both, since the view may draw other lines between two.
      const [texts, numbers] = await page.evaluate<string[][]>(
        `['.line code', '.line > a'].map((part) => [...document.querySelectorAll(part)].map((one) => one.textContent))`,
      )
      assert.equal(numbers?.at(-1), '100')
      assert.deepEqual(texts, numbers)
      await button('Cancel').click()
      await button('Cancel it?').click()
      await page
        .locator('.attempts')
        .getByText(/cancelled by front/)
        .waitFor()
    })

    await t.test('the new leader knows who cancelled, and claims no hour of figures', async () => {
      await visit('nowhere')
      await page.getByText(/It was cancelled by front/).waitFor()
      await page.goto(origin)
      await page
        .getByText(/The root has recorded (?:only|nothing yet)/)
        .first()
        .waitFor()
      // The former leader had counted eight jobs.
      await page.getByText(/^(?:no figures yet|of 0 jobs within (?:\d+m)?\d+s)$/).waitFor()
    })
  },
)
