/** Builds must work when the node is started with umask 077. */
import assert from 'node:assert/strict'
import { statSync } from 'node:fs'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import { readHostLayout } from '../../../src/worker/sandbox/sandbox-layout.ts'
import { lacksSandbox } from '../../support/namespaces.ts'
import { Builds } from '../builds.ts'

const JOBS = { jobs: 2, jobsMost: 2 } as const
let usual: number
let builds: Builds

before(async () => {
  usual = process.umask(0o077)
  builds = await Builds.open()
})
after(async () => {
  await builds[Symbol.asyncDispose]()
  process.umask(usual)
})

test(
  'umask: sandboxed builds get umask 022 and can open their jobserver',
  { skip: lacksSandbox() },
  async () => {
    const script = 'umask; : <> /build/control/jobserver'
    assert.equal(await builds.output(script, JOBS), '0022\n')
  },
)

test('umask: builds without a sandbox get umask 022', async () => {
  assert.equal(await builds.output('umask', { ...JOBS, isolation: 'host' }), '0022\n')
})

test('umask: the generated /etc files are world-readable', async () => {
  const { etc } = readHostLayout(join(builds.directory, 'sandbox'))
  for (const { from } of etc) assert.equal(statSync(from).mode & 0o777, 0o644, from)
})
