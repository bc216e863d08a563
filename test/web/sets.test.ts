/** The dashboard's pages about sets, and what a request's page says about failures and machines. @tools */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { lastJson } from '../../scripts/cluster.ts'
import { MachineLoad } from '../../src/wire/api/utilization.ts'
import { JobView } from '../../src/wire/api/api.ts'
import { openMesh } from '../e2e/meshes.ts'
import { lacks } from '../support/needs.ts'
import { barriers, openTab, WIDER } from './browser.ts'

const NEEDS = { a: [], slow: [], zlib: [], png: ['zlib'], gimp: ['png'], xml: [], docs: ['xml'] }
const ODD = `c++/<b>a & b?#${'x'.repeat(100)}`

function graphOf(broken: readonly string[]): string {
  const jobs = Object.entries(NEEDS).map(([name, needs]) => {
    const end = broken.includes(name) ? `echo error: in ${name}; exit 1` : 'echo > $out'
    const args = ['-c', `echo building ${name}; ${name === 'slow' ? 'sleep 2;' : ''} ${end}`]
    const inputs = Object.fromEntries(needs.map((one) => [one, { output: one }]))
    const version = broken.includes(name) ? '2' : '1'
    return [name, { builder: '/bin/sh', args, inputs, version, package: name === 'a' ? ODD : name }]
  })
  return JSON.stringify({ mesh: 1, derivation: Object.fromEntries(jobs) })
}

test('dashboard: sets', { skip: lacks('/usr/bin/chromium') }, async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store,worker', cpus: 2 })
  const desk = mesh.desk(root)
  await desk.untilReady('root')
  const submit = async (...broken: string[]): Promise<string> => {
    const file = desk.write('g.json', graphOf(broken))
    return JSON.parse((await desk.mesh('submit', '--json', '--set', 'os', file)).stdout).request
  }
  const first = await submit('xml')
  const second = await submit('a', 'xml', 'zlib')
  const { url } = Object(lastJson(await desk.mesh('dashboard', '--json')))
  await using tab = await openTab(url)
  const { page } = tab
  const go = (path: string) => page.goto(new URL(path, url).href)
  const changes = async (label: string) => {
    const items = page.getByRole('region', { name: label }).getByRole('listitem')
    await items.first().waitFor()
    return (await items.allInnerTexts()).map((text) => text.trim())
  }
  const checkLayout = async () => {
    assert.deepEqual(await barriers(page), [])
    await page.setViewportSize({ width: 390, height: 800 })
    assert.equal(await page.evaluate(WIDER), 0)
    await page.setViewportSize({ width: 1280, height: 800 })
  }

  await t.test('a request ranks its failures, and a blocked job links to its cause', async () => {
    await go(`/requests/${second}`)
    assert.deepEqual(await changes('newly failing'), ['zlib 2 blocks 2', `${ODD} 2`])
    const ranking = page.locator('.card', { hasText: 'What the failures block' }).locator('li')
    assert.deepEqual(await ranking.allTextContents(), ['zlib2 jobs', 'xml1 job'])
    await checkLayout()
    await page
      .getByRole('row', { name: /gimp/ })
      .getByRole('link', { name: /needs zlib/ })
      .click()
    await page.getByRole('heading', { level: 1, name: 'zlib' }).waitFor()
  })

  await t.test("a request has each machine's load, and its jobs sort by time", async () => {
    await go(`/requests/${first}`)
    const machine = page.getByRole('region', { name: 'Machines' }).locator('tbody tr')
    assert.match(await machine.innerText(), /^root\s+\d+ %\s+6\s/)
    const jobs = page.getByRole('region', { name: 'Jobs' })
    await jobs.getByRole('button', { name: 'Took' }).click()
    await jobs.locator('th[aria-sort=descending]').waitFor()
    const names = await jobs.locator('td.main > a').allInnerTexts()
    const slowest = await desk.ask(JobView.array(), `/api/jobs?request=${first}&order=slowest`)
    assert.deepEqual([names.at(-1), slowest?.at(-1)?.name], ['docs', 'docs'])
    const times = slowest?.map(({ attempts }) => attempts[0]?.usage?.wallMs ?? 0) ?? []
    assert.deepEqual(
      times,
      times.toSorted((a, b) => b - a),
    )
    const loads = await desk.ask(MachineLoad.array(), `/api/requests/${first}/machines`)
    assert.partialDeepStrictEqual(loads, [{ node: 'root', jobs: 6 }])
  })

  await t.test('a set follows its runs, and leads to the log of a first failure', async () => {
    await page.getByRole('navigation').getByRole('link', { name: 'Sets' }).click()
    await page.getByRole('link', { name: 'os', exact: true }).click()
    assert.deepEqual(await changes('still failing'), ['xml 2 blocks 1, since run 1'])
    await submit('a')
    assert.deepEqual(await changes('fixed'), [
      'xml 1 had failed since run 1',
      'zlib 1 had failed since run 2',
    ])
    await checkLayout()
    await page.getByRole('link', { name: /^run 2, 7 packages: 1 succeeded, 3 failed/ }).click()
    await page.getByRole('button', { name: 'blocked 3' }).click()
    await page.locator('table[aria-rowcount="4"]').waitFor()
    assert.deepEqual(await page.locator('td.main > a').allInnerTexts(), ['docs', 'gimp', 'png'])
    await page
      .getByRole('region', { name: 'newly failing' })
      .getByRole('link', { name: ODD })
      .click()
    await page.getByText('error: in a', { exact: true }).waitFor()
    await page.getByText('First failure: run 2 2').waitFor()
    await page.getByText(`mesh sets history os '${ODD}' --json`).waitFor()
    await checkLayout()
    await page.getByText('Last success').getByRole('link').click()
    await page.getByRole('heading', { name: 'Log of run 1' }).waitFor()
    await page.getByText('building a', { exact: true }).waitFor()
    await page.getByText(/^1 line, /).waitFor()
    const plain = await page.getByRole('link', { name: 'Plain text' }).getAttribute('href')
    const read = `fetch(${JSON.stringify(plain)}).then((answer) => answer.text())`
    assert.match(String(await page.evaluate(read)), /^building a$/m)
  })

  await t.test('the pages count a partial run, and the chart names each run', async () => {
    const file = desk.write('g.json', graphOf([]))
    await desk.mesh('submit', '--set', 'os', '-A', 'a', file)
    await go('/sets')
    const cells = page.locator('td.number:not(.wide)')
    // The page may first show the rows of its last visit.
    await page.getByRole('link', { name: /^run 4, / }).waitFor()
    assert.deepEqual(await cells.allInnerTexts(), ['7', '0', '0'])
    await go('/sets/os?run=4')
    await page.getByRole('heading', { name: 'Run 4 (partial)' }).waitFor()
    await page.getByText('It now has 7 packages: 7 succeeded').waitFor()
    await page.getByText(/^Run 1: .*\d{4}.*Run 4: /).waitFor()
    assert.deepEqual(await page.locator('.runs a').allInnerTexts(), ['1', '2', '3', '4'])
    assert.equal(await page.locator('.runs .is-clean').count(), 0)
  })

  await t.test('a phone shows the notes of a long list, and the dates of builds', async () => {
    const job = { builder: '/bin/sh', args: ['-c', 'exit 1'] }
    const user = { ...job, inputs: { lib: { output: 'libcore' } } }
    const users = Array.from({ length: 900 }, (_, at) => [`pkg-${at}`, user])
    const derivation = { libcore: { ...job, version: '1.1' }, ...Object.fromEntries(users) }
    await desk.mesh(
      'submit',
      '--set',
      'big',
      desk.write('g.json', JSON.stringify({ mesh: 1, derivation })),
    )
    await page.setViewportSize({ width: 390, height: 800 })
    await go('/sets/big')
    await page.getByText('blocks 900; MESH0401: exit 1').waitFor()
    const measure = `((note) => [note.clientWidth > 0, note.scrollWidth - note.clientWidth, note.closest('tr').nextElementSibling.offsetHeight])(document.querySelector('table.long .note'))`
    assert.deepEqual(await page.evaluate(measure), [true, 0, 37])
    await go('/sets/big?package=libcore')
    await page.getByRole('region', { name: 'Builds' }).locator('tbody time').waitFor()
  })
})
