/** `mesh dashboard` with a fake browser. */
import assert from 'node:assert/strict'
import { chmod, mkdir, readFile, stat, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { test } from 'node:test'
import { dashboard } from '../../../src/cli/commands/dashboard.ts'
import { COMMANDS } from '../../../src/cli/dispatch/command-table.ts'
import { readArguments } from '../../../src/client/invocation/command.ts'
import { until } from '../../../scripts/cluster.ts'
import { ask, contextOf, startNode } from '../../node/nodes-here.ts'
import { temporaryDirectory } from '../../store/support.ts'

test('dashboard: the browser opens a private file that redirects to the requested page', async (t) => {
  const node = await startNode(t, 'root')
  using place = temporaryDirectory()
  const bin = join(place.path, 'bin')
  await mkdir(bin)
  const opener = join(bin, 'xdg-open')
  await writeFile(
    opener,
    `#!/bin/sh\necho "$1" > ${place.path}/opened.new; mv ${place.path}/opened.new ${place.path}/opened\n`,
  )
  await chmod(opener, 0o755)
  const run = async (env: Record<string, string>, ...argv: readonly string[]) => {
    const context = contextOf({ MESH_SOCKET: node.ready.socket, HOME: place.path, ...env })
    const spec = COMMANDS.find(({ name }) => name === 'dashboard')
    assert(spec !== undefined)
    const stdout = { ...context.stdout, isTty: true }
    assert.equal(await dashboard({ ...context, stdout }, readArguments(spec, argv)), 0)
    return context.printed.join('')
  }
  const screen = { DISPLAY: ':0', PATH: `${bin}:/usr/bin:/bin` }
  assert.match(await run({}, 'j-1'), /^http:.*\nopen it in a browser within 5 minutes/)
  assert.match(await run(screen, '--print'), /\nopen it in a browser/)
  assert.match(await run({ ...screen, PATH: '/nowhere' }), /\nopen it in a browser/)

  const printed = await run(screen, 'r-k3m9')
  assert.match(printed, /\na browser opens/)
  const [link = ''] = printed.split('\n')
  assert.match(link, /^http:\/\/127\.0\.0\.1:\d+\/login\?to=%2Frequests%2Fr-k3m9#[\w-]{43}$/)
  const opened = await until('the browser', () =>
    readFile(join(place.path, 'opened'), 'utf8').catch(() => undefined),
  )
  // Passing a file keeps the login secret out of the process list.
  const file = fileURLToPath(opened.trim())
  assert.equal((await stat(file)).mode & 0o777, 0o600)
  assert((await readFile(file, 'utf8')).includes(`url=${link}"`))
  const { origin, hash } = new URL(link)
  const login = await ask(`${origin}/login`, { method: 'POST', body: hash.slice(1) })
  assert.equal(login.status, 200)
})
