/** Real Bazel builds through nginx and two endpoints, as a colleague who may only read builds sees them in Chromium. */
import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { existsSync, readFileSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { formatDuration } from '../../src/base/units.ts'
import { TOOL_SETTINGS } from '../../src/cli/cache/tool-settings.ts'
import { Storage } from '../../src/wire/blobs/storage.ts'
import { makeToken, order } from '../e2e/caches/cache-client.ts'
import { openTwoEndpoints } from '../e2e/caches/two-endpoints.ts'
import { until } from '../e2e/meshes.ts'
import { filesWith } from '../support/files-with.ts'
import { lacks, NEWER_BAZEL, NEWEST_BAZEL } from '../support/needs.ts'
import { barriers } from '../web/browser.ts'
import { openTabAs, startLoginProvider } from '../web/oidc-login.ts'
import { OfflineBazel, type BazelRun } from './offline-bazel.ts'

const SECRET = 'value-of-a-credential'
const buildFile = (scratch: string): string => `
load(":defs.bzl", "script_test", "step")
step(name = "good", script = "echo content > $1")
step(name = "remote", script = "echo remote content > $1")
step(name = "broken", script = "echo no such compiler >&2; exit 1")
step(name = "slow", script = "touch ${scratch}/started; while test -e ${scratch}/started; do sleep 1; done; touch $1")
script_test(name = "flaky", script = "rm ${scratch}/tried && exit; touch ${scratch}/tried; echo lost a race; exit 1")
script_test(name = "failing", script = """
echo '<testsuite><testcase name="adds"/><testcase name="divides"><failure message="1 is not &lt;b>2"/></testcase></testsuite>' > $XML_OUTPUT_FILE
echo log of $TEST_TARGET $@; exit 1""")
`

async function checkBuilds(t: TestContext, program: string): Promise<void> {
  const { mesh, root, a, b, origin, tls, pass, requests, startWorker } = await openTwoEndpoints(
    t,
    (url) => startLoginProvider(t, url),
  )
  await startWorker()
  await using bazel = new OfflineBazel(join(mesh.directory, 'bazel'), program)
  bazel.write('BUILD', buildFile(mesh.directory))
  const useToken = (token: string, mayWrite: boolean): void => {
    const settings = TOOL_SETTINGS.bazel({ name: 'main', origin, mayWrite }).lines.join('\n')
    const headers = [...settings.matchAll(/echo "(.*)"/g)].map(([, line = '']) =>
      line.replace('$MESH_CACHE_TOKEN', token),
    )
    bazel.write('mesh-token.bazelrc', headers.join('\n'))
    bazel.write(
      '.bazelrc',
      `${settings}\nbuild --config=mesh-events --announce_rc --spawn_strategy=remote,local --tls_certificate=${tls.authority}`,
    )
  }
  const { text: token } = await makeToken(root, { name: 'ci', mayWrite: true })
  useToken(token, true)
  await using tab = await openTabAs(`${origin}/requests`, 'ann')
  const { page } = tab
  const start = (...args: string[]): BazelRun =>
    bazel.start(args, { API_TOKEN: SECRET, GIT_BRANCH: 'topic' })
  const follow = async (run: BazelRun): Promise<void> => {
    await page.goto(
      await until('the link', async () => /results to: (\S+)/.exec(run.output())?.[1]),
    )
  }
  const state = (name: string): Promise<void> => page.locator(`.head .state-${name}`).waitFor()
  const build = async (exit: number, ...args: string[]): Promise<void> => {
    const run = start(...args)
    assert.equal(await run.exit, exit, run.output())
    await follow(run)
    await state(exit === 0 ? 'done' : 'failed')
    const elapsedMs = Math.round(1000 * Number(/Elapsed time: ([\d.]+)s/.exec(run.output())?.[1]))
    assert.equal((await requests())[0]?.build?.verdict?.durationMs, elapsedMs)
    await page.getByText(`took ${formatDuration(elapsedMs)}`).waitFor()
  }
  const shows = (text: string | RegExp, within = '.target'): Promise<void> =>
    page.locator(within).getByText(text).first().waitFor()
  const download = async (name: string): Promise<string> => {
    await page.getByRole('button', { name: `//:${name}` }).click()
    const [file] = await Promise.all([
      page.waitForEvent('download'),
      page.getByRole('link', { name: `${name}.txt` }).click(),
    ])
    return readFileSync(await file.path(), 'utf8')
  }
  const started = join(mesh.directory, 'started')
  // The server shuts down only after the slow action has ended.
  using _ = { [Symbol.dispose]: () => rmSync(started, { force: true }) }
  const startSlow = async (): Promise<BazelRun> => {
    rmSync(started, { force: true })
    const id = randomUUID()
    const run = start('build', '//:slow', `--invocation_id=${id}`, `--action_env=RUN=${id}`)
    await until('the action', async () => existsSync(started) || undefined)
    await until('the request', async () => (await requests()).find(({ name }) => name.endsWith(id)))
    await follow(run)
    await shows(/INFO|Loading/, '.log-text')
    return run
  }

  await t.test('a failing test, with a cache token', async () => {
    await build(3, 'test', '//:failing', '//:good', `--test_env=PASSWORD=${SECRET}`)
    for (const text of ['adds', 'divides', '1 is not <b>2', 'log of //:failing']) await shows(text)
    await shows('topic', 'main')
    assert.deepEqual(await barriers(page), [])
    assert.equal(await download('good'), 'content\n')
    for (const { directory } of [root, a, b])
      for (const secret of [SECRET, token]) assert.deepEqual(filesWith(secret, directory), [])
  })
  await t.test('the events are protected from eviction', async () => {
    const { node, totalBytes } = (await requests())[0]?.build?.events ?? assert.fail()
    await until('the lease', async () => {
      const { classes } = Storage.parse(await order(a.file.peerId === node ? a : b, 'storage'))
      return classes.leased.bytes >= totalBytes || undefined
    })
  })
  await t.test('a fully cached build', async () => {
    await start('clean').exit
    await build(0, 'build', '//:good')
    await shows('1 action: 1 remote cache hit', 'main')
  })
  await t.test('a flaky test', async () => {
    await build(0, 'test', '//:flaky', '--flaky_test_attempts=2')
    for (const text of [/attempt 1 failed/, /attempt 2 passed/, 'lost a race']) await shows(text)
    await shows('1 flaky', 'main')
  })
  await t.test('a failing local action', async () => {
    await build(1, 'build', '//:broken')
    await shows(/^no such compiler$/)
  })
  await t.test('a token that only reads', async () => {
    useToken((await makeToken(root, { name: 'dev', mayWrite: false })).text, false)
    await build(3, 'test', '//:failing', '--test_arg=reader')
    await shows('test.log not uploaded')
  })
  await t.test('remote execution shares the request of the events', async () => {
    useToken(pass, true)
    const before = (await requests()).length
    await build(
      3,
      'test',
      '//:failing',
      '//:remote',
      '--test_arg=remotely',
      `--remote_executor=${origin.replace('https', 'grpcs')}`,
    )
    await shows('log of //:failing remotely')
    await shows('2 actions: 1 failed, 1 executed on the mesh', 'main')
    assert.equal(await download('remote'), 'remote content\n')
    const all = await requests()
    assert.deepEqual([all.length - before, all[0]?.counts.total], [1, 2])
  })
  await t.test('Ctrl-C', async () => {
    const { client, exit } = await startSlow()
    process.kill(-(client.pid ?? assert.fail()), 'SIGINT')
    await exit
    await state('cancelled')
  })
  await t.test('the endpoint of the stream stops', async () => {
    const { exit, output } = await startSlow()
    const node = (await requests())[0]?.build?.events?.node
    tab.expectSilence()
    await (a.file.peerId === node ? a : b).stop()
    rmSync(started)
    assert.equal(await exit, 0, output())
    await state('done')
    assert.notEqual((await requests())[0]?.build?.events?.node, node)
  })
  await t.test('a killed client, whose server finishes or interrupts the build', async () => {
    const { client, exit } = await startSlow()
    process.kill(-(client.pid ?? assert.fail()), 'SIGKILL')
    await exit
    rmSync(started)
    const verdict = await until('the verdict', async () => (await requests())[0]?.build?.verdict)
    assert.match(`${verdict.state} ${verdict.exit}`, /^(?:done 0|cancelled 8)$/)
    await state(verdict.state)
  })
  await t.test('a killed Bazel server', async () => {
    const { exit } = await startSlow()
    process.kill(bazel.serverPid, 'SIGKILL')
    await exit
    await state('failed')
    await shows('Bazel was killed', 'main')
  })
}

const OPTIONS = {
  skip: lacks('openssl', 'nginx', '/usr/bin/chromium', 'a newer Bazel', 'the newest Bazel'),
}
test('build events: Bazel 7', OPTIONS, (t) => checkBuilds(t, NEWER_BAZEL))
test('build events: Bazel 9', OPTIONS, (t) => checkBuilds(t, NEWEST_BAZEL))
