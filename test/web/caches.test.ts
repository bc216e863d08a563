/** The pages of the named caches, with a real node in a real browser. @tools */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { z } from 'zod'
import { lastJson } from '../../scripts/cluster.ts'
import { openMesh } from '../e2e/meshes.ts'
import { lacks } from '../support/needs.ts'
import { barriers, COLOUR_RULES, openTab, WIDER } from './browser.ts'

test(
  'dashboard: the cache pages show setup steps, then the hit rate',
  { skip: lacks('/usr/bin/chromium') },
  async (t) => {
    await using mesh = await openMesh(t)
    const root = await mesh.start({ name: 'root', role: 'root,store' })
    const desk = mesh.desk(root)
    const { url } = z
      .object({ url: z.string() })
      .parse(lastJson(await desk.mesh('dashboard', '--json')))
    await using tab = await openTab(url)
    const { page } = tab
    await page.getByRole('link', { name: 'Caches' }).click()
    await page.getByText('mesh cache create main').waitFor()
    assert.deepEqual(await barriers(page), [])

    await desk.mesh('cache', 'create', 'main')
    await page.getByRole('link', { name: 'main' }).click()
    await page.getByText('No tool has used it in the last 24 hours').waitFor()
    const token = (
      await desk.mesh('token', 'pass', '--cache', 'main', '--write', '--name', 'ci')
    ).stdout.trim()
    const headers = { authorization: `Bearer ${token}`, 'user-agent': 'ccache/4.7' }
    for (const body of [null, 'an object', null, null, null]) {
      const method = body === null ? 'GET' : 'PUT'
      await (await fetch(`${root.file.http}/cache/main/ab/cd`, { method, headers, body })).text()
    }
    for (const [table, row] of [
      ['Traffic by tool', /^ccache.*75 % 3 1 1$/],
      ['Traffic by user', /^token:ci.*75 % 3 1 1$/],
      ['Writers', /^token:ci.*4 KiB 1$/],
      ['Nodes of the cache', /^online root stores all values/],
    ] as const)
      await page.getByRole('region', { name: table }).getByRole('row', { name: row }).waitFor()

    const span = page.getByRole('button', { name: '30 days' })
    await span.press('Enter')
    await page.getByText('Lookups per 6h').waitFor()
    assert.match(page.url(), /\/caches\/main\?span=30d$/)
    assert.equal(await page.locator(':focus').textContent(), '30 days')
    const chart = page.getByRole('figure', { name: 'Hit rate by tool' })
    await chart.getByText('As a table').click()
    await chart.locator('details').getByRole('cell', { name: /\d %$/ }).first().waitFor()
    assert.deepEqual(await barriers(page), [])
    await page.emulateMedia({ colorScheme: 'dark' })
    assert.deepEqual(await barriers(page, COLOUR_RULES), [])
    await page.setViewportSize({ width: 380, height: 800 })
    assert.equal(await page.evaluate(WIDER), 0)

    await desk.mesh('cache', 'rm', 'main')
    await page.getByRole('alert').waitFor()
    assert.equal(await page.getByText('Hit rate by tool').count(), 0)
  },
)
