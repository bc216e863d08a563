/** Steps a mesh through 400 days in which each kind of member, and then all of them, are away for 90. */
import assert from 'node:assert/strict'
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { z } from 'zod'
import { until } from '../../../scripts/cluster.ts'
import { ask } from '../../node/nodes-here.ts'
import { Site, type Machine } from './site.ts'

const WORKER = ['--isolation', 'host', '--ignore-changes', '/usr']
const Submitted = z.object({ jobs: z.object({ built: z.int(), cached: z.int() }) })

/** Builds a job that only this worker can run, checks its output, and returns whether it was a cache hit. */
async function build(user: Machine, worker: Machine, text: string): Promise<boolean> {
  const graph = `mesh = 1
[derivation.job]
builder = "/bin/sh"
args = ["-c", "echo ${text} > $out"]
sealed = false
needs.features = ["${worker.name}"]
`
  writeFileSync(join(user.home, 'job.mesh.toml'), graph)
  const printed = await user.mesh('submit', 'job.mesh.toml', '--json')
  assert.equal(readFileSync(join(user.home, 'result/job'), 'utf8'), `${text}\n`)
  return Submitted.parse(JSON.parse(printed.split('\n').at(-1) ?? '')).jobs.cached === 1
}

test('year: a mesh builds for 400 days without an operator, whoever is away', async (t) => {
  await using site = new Site()
  const { calendar } = site
  const root = await site.startRoot()
  const relay = await site.join(root, 'relay', '--role', 'relay,store')
  const below = await site.join(root, 'below', '--role', 'worker')
  const scaled = await site.join(root, 'scaled', '--role', 'worker')
  const laptop = await site.join(root, 'laptop', '--role', 'client')
  const retired = await site.join(root, 'retired', '--role', 'client')
  const ann = await site.logIn(root, 'ann')
  for (const machine of [relay, laptop, retired]) await machine.start()
  await below.start(...WORKER, '--feature', 'below', '--parent', relay.address)
  await scaled.start(...WORKER, '--feature', 'scaled')

  const plug = join(root.home, 'plug')
  mkdirSync(join(root.data, 'power'))
  writeFileSync(join(root.data, 'power/plug'), `#!/bin/sh\necho $power_mode > ${plug}\n`, {
    mode: 0o755,
  })
  await root.mesh('machine', 'add', 'scaled', '--power', 'script:plug')
  await root.mesh('cache', 'create', 'ci', '--max-age', '500d')
  const pass = await root.mesh('token', 'pass', '--cache', 'ci', '--write', '--ttl', '405d')
  const entry = `http://${relay.http}/cache/ci/key`
  const headers = { authorization: `Bearer ${pass}` }

  const buildToday = async (user: Machine, worker: Machine): Promise<void> =>
    assert.equal(await build(user, worker, `${user.name} on day ${calendar.day}`), false)
  /** Also waits for the scan of the host's files, without which a result does not stay in the cache. */
  const untilWorking = async (worker: Machine): Promise<void> => {
    await worker.untilConnected()
    await until(`${worker.name} to be ready`, async () =>
      (await root.nodes()).find(
        ({ name, state, hostFiles = [] }) =>
          name === worker.name && state === 'ready' && hostFiles.length > 0,
      ),
    )
  }
  const powerOff = async (): Promise<void> => {
    await scaled.stop()
    await root.mesh('power', 'off', 'scaled')
  }
  const buildOnWokenWorker = async (): Promise<void> => {
    const woken = until('the power', async () => readFileSync(plug, 'utf8') === 'on\n' || undefined)
    await Promise.all([buildToday(laptop, scaled), woken.then(() => scaled.start())])
  }
  /** Lets time pass in steps within which these nodes, which are running, renew their certificates as usual. */
  const run = async (days: number, running: readonly Machine[]): Promise<void> => {
    for (let left = days; left > 0; left -= 18) {
      calendar.pass(Math.min(left, 18))
      await root.untilRenewed(root, ...running)
    }
  }

  await t.test('day 0: everybody builds', async () => {
    for (const worker of [below, scaled]) await untilWorking(worker)
    assert.equal(await build(laptop, below, 'first'), false)
    await buildToday(ann, scaled)
    assert.equal((await ask(entry, { method: 'PUT', headers, body: 'value' })).status, 200)
  })

  await t.test(
    'day 90: a laptop, a login, a worker below a relay and a powered-off worker return',
    async () => {
      await powerOff()
      await root.mesh('autoscale', 'on')
      for (const machine of [laptop, below, retired]) await machine.stop()
      await run(90, [relay])
      await until(
        'the retired node to be removed',
        async () => (await root.nodes()).every(({ name }) => name !== 'retired') || undefined,
      )
      for (const machine of [laptop, below]) await machine.start()
      await untilWorking(below)
      await buildToday(ann, below)
      await buildOnWokenWorker()
      const renewed = (await root.mesh('audit')).match(/\w+(?= +renew-expired)/g)
      for (const { name } of [ann, below, laptop, scaled]) assert(renewed?.includes(name), name)
    },
  )

  await t.test('day 180: the root returns, with a rotated CA key', async () => {
    await powerOff()
    await root.stop()
    await root.node('authority', 'rotate')
    calendar.pass(90)
    await root.start()
    await root.untilRenewed(relay, below, laptop)
    await untilWorking(below)
    await buildToday(laptop, below)
  })

  await t.test('day 270: the whole mesh returns, the root last', async () => {
    for (const machine of [below, laptop, relay, root]) await machine.stop()
    calendar.pass(90)
    for (const machine of [relay, below]) await machine.start()
    await below.untilRefused(/the expired certificate of below cannot be renewed yet/)
    await laptop.start()
    // The laptop signs this request while its certificate is still expired.
    const queued = laptop.untilStatus('the request', ({ requests }) => requests.local === 1)
    await Promise.all([buildOnWokenWorker(), queued.then(() => root.start())])
    await untilWorking(below)
    await buildToday(ann, below)
  })

  await t.test('day 360: all machines resume from a suspension', async () => {
    await powerOff()
    calendar.suspend(90)
    await root.untilRenewed(root, relay, below, laptop)
    await untilWorking(below)
    await buildToday(laptop, below)
  })

  await t.test('day 400: the caches still have the entries of the first day', async () => {
    await run(40, [relay, below, laptop])
    await untilWorking(below)
    await buildToday(ann, below)
    assert.equal(await build(ann, below, 'first'), true)
    assert.equal((await ask(entry, { headers })).text, 'value')
    await root.untilStatus(
      'a warning and no problems',
      ({ notices = [], problems }) =>
        problems.length === 0 && /for ci is in use and expires in [45]d/.test(notices.join()),
    )
    assert.equal(calendar.day, 400)
  })
})
