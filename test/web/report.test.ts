/** Tests `mesh report`, which writes a standalone HTML page. @tools */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { test } from 'node:test'
import { pathToFileURL } from 'node:url'
import { openMesh, startPair } from '../e2e/meshes.ts'
import { lacks } from '../support/needs.ts'
import { barriers, openTab } from './browser.ts'

const graph = (word: string): string => `mesh = 1
[derivation.lib]
builder = "/bin/sh"
args = ["-c", "echo ${word} > $out"]
sealed = false
[derivation.app]
builder = "/bin/sh"
args = ["-c", "echo '</script><b>' $TRACEPARENT >&2; exit 7"]
inputs.lib = { output = "lib.out" }
sealed = false
[derivation.docs]
builder = "/bin/sh"
args = ["-c", "echo docs > $out"]
sealed = false
`

test(
  'report: a single HTML file shows the failures and the reasons for cache misses',
  { skip: lacks('/usr/bin/chromium') },
  async (t) => {
    await using mesh = await openMesh(t)
    const root = await mesh.start({ name: 'root', role: 'root' })
    const { desk } = await startPair(mesh, root)
    await desk.mesh('submit', desk.write('site.mesh.toml', graph('one')), '-k')
    const trace = '4bf92f3577b34da6a3ce929d0e0e4736'
    desk.env['TRACEPARENT'] = `00-${trace}-00f067aa0ba902b7-01`
    await desk.mesh('submit', desk.write('site.mesh.toml', graph('two')), '-k')
    const request = await desk.request()
    assert(request !== undefined)
    const made = await desk.mesh('report', request.id, '-o', 'build.html')
    assert.match(made.stdout, /^build\.html: \d+ KiB; any browser opens it\n$/)

    await using tab = await openTab(pathToFileURL(join(desk.directory, 'build.html')).href)
    const { page } = tab
    await page.getByRole('heading', { name: 'site.mesh.toml' }).waitFor()
    await page.getByText('exit 7 on w1').waitFor()
    // The build got its own span in the user's trace.
    await page.getByText(new RegExp(`</script><b> 00-${trace}-(?!00f067aa)\\w{16}-01`)).waitFor()
    await page.getByText('1 of 3 jobs came from the cache').waitFor()
    await page.getByText('changed: args').waitFor()
    await page.getByText('dependencies that were rebuilt: lib').waitFor()
    assert.deepEqual(await barriers(page), [])
  },
)
