/** How a worker obtains the credentials of its leases, and removes all traces of them. */
import assert from 'node:assert/strict'
import { mkdir } from 'node:fs/promises'
import { join } from 'node:path'
import { test } from 'node:test'
import { until } from '../../../scripts/cluster.ts'
import { systemClock } from '../../../src/base/clock.ts'
import { AttemptRecords } from '../../../src/worker/attempt/attempt-records.ts'
import type { CredentialProvider } from '../../../src/worker/attempt/credentials.ts'
import { openMaterializedTrees } from '../../../src/worker/inputs/materialized.ts'
import { DebugShellManager } from '../../../src/worker/shells.ts'
import { Worker } from '../../../src/worker/worker.ts'
import { openFileWorkers } from '../../../src/files/threads/file-workers.ts'
import { openFsBlobStore } from '../../../src/store/fs-blob-store.ts'
import { encodeAction, makeAction, type Action } from '../../../src/wire/jobs/action.ts'
import { jobKey } from '../../../src/wire/jobs/derivation.ts'
import { resolveDerivation } from '../../../src/wire/jobs/derivation-fields.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { verifySignedResult } from '../../../src/wire/jobs/result.ts'
import type { AttemptOutcome, Lease } from '../../../src/wire/work/work-messages.ts'
import { derivation, LINUX } from '../../scheduler/samples.ts'
import { log, never } from '../../store/support.ts'
import { filesWith } from '../../support/files-with.ts'
import { BUILDER } from '../../wire/samples.ts'
import { Builds, processesWith, spawnerOf, uniqueSleep, whyNot } from '../builds.ts'

const TOKEN = 'npm_0123456789abcdefghij'
const give: CredentialProvider = async ({ credentials = [] }) =>
  credentials.map((name) => ({ name, value: Buffer.from(`${TOKEN}\n`) }))

interface Scene extends AsyncDisposable {
  readonly directory: string
  readonly worker: Worker
  readonly builds: Builds
  /** A worker that takes the place of the other one, as after a restart. */
  next(): Worker
  begin(script: string, changes?: Partial<Lease>): string
  ended(attempt: string): Promise<AttemptOutcome>
  logOf(attempt: string): Promise<string>
  openShell(script: string): Promise<string>
}

function actionOf(script: string): Action {
  const resolved = resolveDerivation(
    derivation('upload', { args: ['-c', script] }),
    () => undefined,
  )
  assert(resolved !== undefined)
  return makeAction(resolved, { system: LINUX }, sha256('userland'))
}

async function open(
  credentials: CredentialProvider | undefined,
  { allowsSandbox = true } = {},
): Promise<Scene> {
  await using stack = new AsyncDisposableStack()
  const builds = stack.use(await Builds.open({ allowsSandbox }))
  const isolation = builds.sandbox.method === 'none' ? 'host' : 'namespace'
  const { directory: data, executor } = builds
  const clock = systemClock()
  const workers = stack.use(openFileWorkers({ clock, log }))
  const store = stack.use(
    await openFsBlobStore({ clock, log, workers }, { directory: join(data, 'store') }),
  )
  const trees = stack.use(
    await openMaterializedTrees({ clock, store, log, workers }, { directory: join(data, 'trees') }),
  )
  const records = await AttemptRecords.open(
    { clock, log, retainers: store.retainers },
    { path: join(data, 'attempts.ndjson'), keepMs: 3_600_000, keepBytes: 2 ** 30 },
  )
  stack.defer(() => records.flush())
  const obtain = () => Promise.resolve({ peer: 0, mirror: 0, local: 0 })
  const hold = () => ({ [Symbol.dispose]() {} })
  const directory = join(data, 'build')
  const next = (): Worker =>
    new Worker(
      {
        clock,
        log,
        store,
        records,
        trees,
        workers,
        executor,
        obtain,
        hold,
        signer: BUILDER,
        hasUserland: () => true,
        reportJobs: () => assert.fail('there are no slots'),
        onChange() {},
        ...(credentials === undefined ? {} : { credentials }),
      },
      { name: 'n1', directory, mirrors: [] },
    )
  const worker = next()
  await worker.start()
  stack.defer(() => worker.stop())
  const shells = new DebugShellManager(
    {
      trees,
      executor,
      machine: { systems: [] },
      vms: { shellOf: () => assert.fail() },
      workers,
      store,
      obtain,
      hold,
    },
    { data, directory },
  )
  let count = 0
  const kept = stack.move()
  return {
    directory: data,
    worker,
    builds,
    next,
    begin(script, changes) {
      const attempt = `a-${'abcdefgh'.slice(0, 6)}${(count += 1)}`
      const lease: Lease = {
        attempt,
        job: 'j-222222222222',
        name: 'upload',
        action: encodeAction(actionOf(script)),
        jobKey: jobKey(
          resolveDerivation(derivation('upload'), () => undefined) ?? assert.fail('it is resolved'),
        ),
        userland: null,
        isolation,
        epoch: 1,
        cpus: 1,
        memoryBytes: 0,
        diskBytes: 0,
        limits: { timeoutMs: 60_000, maxSilentMs: 60_000, maxLogBytes: 2 ** 20, keepFailed: true },
        credentials: ['npm-token'],
        hints: [],
        peers: [],
        urls: [],
        ...changes,
      }
      worker.take({ grants: [lease], limits: [], cancel: [], ack: [] })
      return attempt
    },
    async ended(attempt) {
      await until('it has ended', () => worker.running.length === 0)
      await worker.idle()
      const { outcome } = worker.finished.find((each) => each.attempt === attempt) ?? {}
      return outcome ?? assert.fail(`${attempt} has no outcome`)
    },
    async logOf(attempt) {
      const ref = records.find(attempt)?.log ?? assert.fail('no log is kept')
      return String(Buffer.from((await store.read(ref.digest, 2 ** 20)) ?? []))
    },
    async openShell(script) {
      const request = {
        action: actionOf(script),
        host: LINUX,
        env: {},
        argv: [],
        parentPid: process.pid,
      }
      await using shell = await shells.open(request, never)
      return shell.command.input
    },
    [Symbol.asyncDispose]: () => kept.disposeAsync(),
  }
}

for (const method of ['helper', 'none'] as const) {
  const check = (what: string, body: (scene: Scene) => Promise<void>): void =>
    void test(`worker: handles build credentials safely under ${method}: ${what}`, async (context) => {
      await using scene = await open(give, { allowsSandbox: method !== 'none' })
      if (scene.builds.sandbox.method === method) await body(scene)
      else context.skip(whyNot(scene.builds))
    })

  check('a build that prints its secret and fails leaves no trace of it', async (scene) => {
    const script = `
      env; cat "$CREDENTIALS_DIRECTORY/npm-token"; ls /proc; cat /proc/self/environ /proc/$$/cmdline
      cp "$CREDENTIALS_DIRECTORY/npm-token" ~/.npmrc; ln -s "$CREDENTIALS_DIRECTORY" here
      echo "401 for $(cat ~/.npmrc)" >&2`
    const failed = scene.begin(`${script}; exit 3`)
    const outcome = await scene.ended(failed)
    assert(outcome.kind === 'failed', JSON.stringify(outcome))
    assert.equal(outcome.kept, undefined)
    assert.match(outcome.logTail, /401 for \*{3}\n/)
    const text = await scene.logOf(failed)
    assert.match(text, /its directory is not kept: its build was given credentials/)
    assert.match(text, /CREDENTIALS_DIRECTORY=\//)

    const built = await scene.ended(scene.begin(`${script}; wc -c < ~/.npmrc > $out`))
    assert(built.kind === 'built', JSON.stringify(built))
    assert.deepEqual(
      Object.keys(verifySignedResult(built.result, { countersigned: false }).outputs),
      ['out'],
    )
    assert.deepEqual(filesWith(TOKEN, scene.directory), [])
  })

  check('a build that is given up, or killed with its spawner, leaves no secret', async (scene) => {
    const { builds, worker } = scene
    const mark = uniqueSleep()
    const given = scene.begin(`sleep ${mark}`)
    await until('it runs', async () => (await processesWith(mark)).length > 0)
    worker.take({ grants: [], limits: [], cancel: [given], ack: [] })
    assert.equal((await scene.ended(given)).kind, 'cancelled')
    assert.deepEqual(filesWith(TOKEN, scene.directory), [])

    // Simulate a build whose daemon died before it could clean up.
    const directory = join(scene.directory, 'build', 'a-killed')
    await mkdir(directory)
    const { build } = await builds.start(`sleep ${mark}`, {
      directory,
      credentials: [{ name: 'npm-token', value: Buffer.from(TOKEN).toString('base64') }],
    })
    await until('it runs', async () => (await processesWith(mark)).length > 0)
    process.kill(spawnerOf(scene.directory) ?? assert.fail('there is no spawner'), 'SIGKILL')
    assert.equal((await build.outcome).end.kind, 'infrastructure')
    assert.deepEqual(filesWith(TOKEN, scene.directory), [])
    await scene.next().start()
    assert.deepEqual(filesWith(TOKEN, scene.directory), [])
  })
}

test('worker: a build does not start if any of its credentials is unavailable', async () => {
  const others: readonly [CredentialProvider | undefined, RegExp][] = [
    [undefined, /^upload uses credentials \(npm-token\), and n1 has no way to get any$/],
    [async () => [], /^n1 was not given the credential npm-token for upload$/],
    [() => Promise.reject(new Error('it may not have npm-token')), /^it may not have npm-token$/],
  ]
  for (const [credentials, message] of others) {
    await using scene = await open(credentials, { allowsSandbox: false })
    const outcome = await scene.ended(scene.begin('touch $out'))
    assert(outcome.kind === 'infrastructure', JSON.stringify(outcome))
    assert.equal(outcome.code, 'MESH0505')
    assert.match(outcome.message, message)
  }
})

test("worker: a debug shell does not get the build's credentials", async (context) => {
  await using scene = await open(give)
  if (scene.builds.sandbox.method !== 'helper') return context.skip(whyNot(scene.builds))
  const input = await scene.openShell('cat $CREDENTIALS_DIRECTORY/npm-token')
  const words = input.split('\0')
  assert(words.includes('/build/home'))
  assert(!words.includes('credential') && !words.some((word) => word.startsWith('CREDENTIALS_')))
})
