/** Tests probing the host's userland for the build environments that it offers. */
import assert from 'node:assert/strict'
import { createHash } from 'node:crypto'
import { mkdtemp, readFile, rename, rm, utimes, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import {
  openHostEnvironment,
  directoryChangeStamp,
} from '../../../src/worker/host/host-environment.ts'
import { EnvironmentJson, fingerprintOf } from '../../../src/wire/jobs/environment.ts'

const none = { method: 'none', reasons: [], program: '' } as const

test('host-environment: two probes agree, and the second uses cached hashes', async () => {
  await using root = await temporary()
  const first = await openHostEnvironment({ directory: root.path, sandbox: none })
  const cache = await readFile(join(root.path, 'file-hashes.json'), 'utf8')
  // A digest that only the cache has shows that it is used.
  const known: { entries: [string, string, string][] } = JSON.parse(cache)
  const sh = known.entries.find(([path]) => /\/(?:dash|bash|busybox|sh)$/.test(path))
  assert(sh !== undefined)
  assert.equal(await first.probeTool('sh'), sh[2])
  assert.equal(
    sh[2],
    createHash('sha256')
      .update(await readFile('/bin/sh'))
      .digest('hex'),
  )
  await writeFile(join(root.path, 'file-hashes.json'), cache.replaceAll(sh[2], '0'.repeat(64)))
  const second = await openHostEnvironment({ directory: root.path, sandbox: none })
  assert.equal(await second.probeTool('sh'), '0'.repeat(64))
  assert.notEqual(second.environments[0]?.base, first.environments[0]?.base)
  await writeFile(join(root.path, 'file-hashes.json'), '{"v":1,')
  const third = await openHostEnvironment({ directory: root.path, sandbox: none })
  assert.deepEqual(third.environments, first.environments)
})

test('host-environment: environments match the wire schema', async () => {
  await using root = await temporary()
  const host = await openHostEnvironment({
    directory: root.path,
    sandbox: { ...none, method: 'helper' },
  })
  assert.deepEqual(
    host.environments.map(({ isolation }) => isolation),
    ['host', 'namespace'],
  )
  for (const environment of host.environments) {
    assert.deepEqual(EnvironmentJson.parse(environment), environment)
    assert.match(environment.system, /^(?:x86_64|aarch64)-linux$/)
    assert(fingerprintOf(environment, []) !== undefined)
  }
  assert.equal(await host.probeTool('no-such-program'), null)
  await assert.rejects(host.probeTool('../sh'))
  // Probe concurrently, as messages from two coordinators may.
  const digests = await Promise.all(['cat', 'ls', 'cp', 'mv'].map((name) => host.probeTool(name)))
  assert.equal(new Set(digests).size, 4)
})

async function temporary(): Promise<AsyncDisposable & { path: string }> {
  const path = await mkdtemp(join(tmpdir(), 'mesh-host-'))
  return { path, [Symbol.asyncDispose]: () => rm(path, { recursive: true }) }
}

test('host-environment: adding, replacing or removing a file changes the directory timestamps', async () => {
  await using root = await temporary()
  const program = join(root.path, 'cc')
  const places = [root.path, '/absent']
  assert.equal(directoryChangeStamp(places), directoryChangeStamp(places))
  const steps = [
    () => writeFile(program, 'old'),
    async () => {
      await writeFile(`${program}.new`, 'new')
      await rename(`${program}.new`, program)
    },
    () => rm(program),
  ]
  for (const step of steps) {
    // Reset the timestamps, in case the file system's resolution is coarse.
    await utimes(root.path, 1, 1)
    const before = directoryChangeStamp(places)
    await step()
    assert.notEqual(directoryChangeStamp(places), before)
  }
})
