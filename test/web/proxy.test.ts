/** The dashboard behind nginx, set up as the manual says, in a real browser. @tools */
import assert from 'node:assert/strict'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { z } from 'zod'
import { lastJson } from '../../scripts/cluster.ts'
import { systemClock } from '../../src/base/clock.ts'
import { systemRandom } from '../../src/base/random.ts'
import { openTlsIdentity } from '../../src/node/blobs/tls-identity.ts'
import { freePort, openMesh } from '../e2e/meshes.ts'
import { runNginx } from '../e2e/nginx.ts'
import { lacks } from '../support/needs.ts'
import { signerOf } from '../wire/samples.ts'
import { openTab } from './browser.ts'
import { nginxTextOfManual } from './manual-nginx.ts'

/** Returns a graph whose job prints nothing until `file` exists. */
const graphWith = (file: string): string => `mesh = 1
[derivation.slow]
builder = "/bin/sh"
args = ["-c", "until [ -e ${file} ]; do sleep 0.1; done; echo heard; sleep 300"]
sealed = false
`

test(
  'dashboard: works behind a reverse proxy with its own host name and certificate',
  { skip: lacks('/usr/bin/chromium', 'nginx') },
  async (t) => {
    await using mesh = await openMesh(t)
    const port = await freePort()
    // Browsers resolve subdomains of localhost to the loopback address.
    const url = `https://mesh.localhost:${port}`
    const node = await mesh.start({
      name: 'one',
      role: 'root,worker',
      args: ['--isolation', 'host', '--http-url', url],
    })
    const deps = { clock: systemClock(), random: systemRandom() }
    const { key, certificate } = await openTlsIdentity(deps, {
      directory: mesh.directory,
      peerId: signerOf('proxy').peerId,
    })
    const [keyFile, certificateFile] = ['key', 'pem'].map((end) => join(mesh.directory, `s.${end}`))
    assert(keyFile !== undefined && certificateFile !== undefined)
    writeFileSync(keyFile, key, { mode: 0o600 })
    writeFileSync(certificateFile, certificate)
    const proxy = (listen: number, more: Readonly<Record<string, string>> = {}) =>
      runNginx(mesh.directory, {
        text: nginxTextOfManual(),
        port: listen,
        replacements: {
          'listen 443 ssl;': `listen 127.0.0.1:${listen} ssl; proxy_read_timeout 2s;`,
          'mesh.example;': 'mesh.localhost;',
          '/etc/ssl/mesh.example.pem': certificateFile,
          '/etc/ssl/mesh.example.key': keyFile,
          'http://127.0.0.1:7420': node.file.http,
          ...more,
        },
      })
    await using _ = await proxy(port)
    const desk = mesh.desk(node)
    const invited = await desk.mesh('dashboard', '--json')
    const link = z.object({ url: z.string() }).parse(lastJson(invited)).url
    assert(link.startsWith(`${url}/login#`), link)
    assert.doesNotMatch((await desk.mesh('dashboard', '--print')).stderr, /certificate/)
    await using tab = await openTab(link, { ignoreHTTPSErrors: true })
    const { page } = tab
    // nginx times out idle responses after two seconds, with its own error page.
    tab.expectSilence()

    const file = join(mesh.directory, 'speak')
    await desk.mesh('submit', desk.write('slow.mesh.toml', graphWith(file)), '--detach')
    await page.getByRole('link', { name: 'slow.mesh.toml' }).click()
    const { id } = await desk.untilJob('slow', 'building')
    const timedOut = page.waitForResponse(
      (answer) => answer.url().includes(`/api/jobs/${id}/log?`) && answer.status() === 504,
    )
    await page.goto(`${url}/jobs/${id}`)
    await timedOut
    writeFileSync(file, '')
    await page.getByText('heard').waitFor()
    await page.getByRole('button', { name: 'Cancel', exact: true }).click()
    await page.getByRole('button', { name: 'Cancel it?', exact: true }).click()
    await desk.untilJob('slow', 'cancelled')

    // If a proxy header is missing, the login page names it.
    const otherPort = await freePort()
    await using other = await proxy(otherPort, { 'proxy_set_header Host mesh.localhost;': '' })
    const login = await tab.context.newPage()
    await login.goto(
      `${other.url.replace('http://127.0.0.1', 'https://mesh.localhost')}/login#${'c'.repeat(43)}`,
    )
    await login.getByText('the proxy has to send the header Host: mesh.localhost').waitFor()
  },
)
