/** Tests of the root's power API and autoscaling, with nodes that connect and disconnect, on a manual clock. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { z } from 'zod'
import { DrainView } from '../../../src/wire/api/api.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { ImageView } from '../../../src/wire/images/images.ts'
import {
  MachineView,
  PowerView,
  PowerPollResponse,
  AutoscaleView,
} from '../../../src/wire/machines/machines.ts'
import { makeBoxKeys } from '../../../src/wire/trust/sealed-box.ts'
import type { Role } from '../../../src/wire/trust/roles.ts'
import { derivation, peerOf } from '../../scheduler/samples.ts'
import { turnOver } from '../../store/support.ts'
import { Bench } from '../owner-bench.ts'

const KEY = Buffer.from(makeBoxKeys().publicKey).toString('base64')
const MINUTE_MS = 60_000

type Ended = { id: string; isOn?: boolean | null; isDone?: boolean; isBroken?: boolean }

/** Polls for power commands as the controlling node. */
async function work(
  bench: Bench,
  node: string,
  ended: readonly Ended[] = [],
  consoles: readonly { machine: string; line: string }[] = [],
) {
  const report = {
    consoles,
    key: KEY,
    boot: 'b-1',
    isLeaving: false,
    running: [],
    ended: ended.map((one) => ({ isDone: true, isBroken: false, isOn: null, note: '', ...one })),
  }
  const roles: Role[] = ['worker']
  const answer = await bench.answer('POST', '/api/power-work', report, {
    user: node,
    roles,
    tags: [],
  })
  assert.equal(answer.status, 200, answer.body)
  return PowerPollResponse.parse(JSON.parse(answer.body)).tasks
}

const machines = (bench: Bench) => bench.call(z.array(MachineView), 'GET', '/api/machines')
const commands = async (bench: Bench) =>
  (await bench.call(z.array(PowerView), 'GET', '/api/power')).map(
    ({ action, machine, by, state }) => `${action} ${machine} by ${by}: ${state}`,
  )

/** Advances the clock and runs a heartbeat. */
async function pass(bench: Bench, ms: number): Promise<void> {
  bench.clock.step(ms)
  await bench.api.power.beat()
}

/** Connects the nodes, registers their machines and powers them off. */
async function sleeping(bench: Bench, names: readonly string[], more: object = {}): Promise<void> {
  for (const name of names) {
    bench.node(name)
    const order = { power: `ipmi:${name}`, ...more }
    await bench.call(MachineView, 'POST', `/api/machines/${name}`, order)
  }
  await pass(bench, MINUTE_MS)
  await bench.call(z.array(PowerView), 'POST', '/api/power', { machines: names, action: 'off' })
  const given = await work(bench, 'root')
  assert.deepEqual(
    given.map(({ machine }) => machine.name),
    names,
  )
  for (const name of names) bench.owner.apply({ type: 'node-down', peerId: peerOf(name), note: '' })
  await work(
    bench,
    'root',
    given.map(({ id }) => ({ id, isOn: false })),
  )
  await pass(bench, MINUTE_MS)
}

test('power: a machine that fails to boot is marked broken, and waiting jobs show that reason', async () => {
  await using bench = await Bench.open()
  await sleeping(bench, ['a'])
  await bench.submit('r', [derivation('job')])
  const reason = () => {
    const [step] = bench.owner.scheduler.state.steps.values()
    assert(step !== undefined)
    return bench.owner.scheduler.explainer.reasonOf(step, bench.clock.nowMs())
  }
  assert.equal(reason()?.class, 'power')
  await bench.call(z.array(PowerView), 'POST', '/api/power', { machines: ['a'], action: 'on' })
  const [on] = await work(bench, 'root')
  assert.deepEqual([on?.action, on?.machine.name], ['on', 'a'])
  await work(bench, 'root', [{ id: on?.id ?? '' }])
  await pass(bench, MINUTE_MS)
  assert.equal((await machines(bench))[0]?.state, 'waking')
  assert.match(reason()?.text ?? '', /a \(waking: starts\)/)
  await pass(bench, 10 * MINUTE_MS)
  assert.equal((await machines(bench))[0]?.state, 'broken')
  assert.match(reason()?.text ?? '', /a \(broken: its node did not come back within 10 min\)/)
  const refused = await bench.problem('POST', '/api/power', { machines: ['a'], action: 'on' })
  assert.match(refused.detail, /^a is broken/)
})

test('power: a machine that could not be switched off counts as broken while its node runs', async () => {
  await using bench = await Bench.open()
  bench.node('a')
  await bench.call(MachineView, 'POST', '/api/machines/a', { power: 'script:strip' })
  const brokenCount = async () =>
    (await bench.call(z.object({ brokenMachines: z.int() }), 'GET', '/api/totals')).brokenMachines
  await pass(bench, MINUTE_MS)
  await bench.call(z.array(PowerView), 'POST', '/api/power', { machines: ['a'], action: 'off' })
  const [off] = await work(bench, 'root')
  assert.equal(await brokenCount(), 0)
  await work(bench, 'root', [{ id: off?.id ?? '', isDone: false, isBroken: true }])
  assert.equal(await brokenCount(), 1)
})

test('power: waiting jobs wake only the most powerful machine, and never a drained machine', async () => {
  await using bench = await Bench.open()
  await sleeping(bench, ['a', 'b', 'c'], { wake: true })
  await bench.answer('POST', '/api/nodes/drain', { selector: 'name=a' })
  assert.equal((await commands(bench)).length, 3)
  const jobs = Array.from({ length: 5 }, (_, at) => derivation(`job-${at}`))
  await bench.submit('r', jobs)
  for (let beat = 0; beat < 10; beat += 1) await pass(bench, 4_000)
  const woken = (await commands(bench)).filter((line) => line.startsWith('on '))
  assert.equal(woken.length, 1)
  assert.match(woken[0] ?? '', /^on [bc] by autoscale: waiting$/)
})

test('power: jobs wake no further machine while one is being provisioned', async () => {
  await using bench = await Bench.open()
  await sleeping(bench, ['a', 'b'], { wake: true })
  const image = {
    digest: sha256('base'),
    size: 4,
    system: 'x86_64-linux',
    label: 'debian-12',
    sizeBytes: 4,
    fileCount: 1,
    from: { peerId: peerOf('a'), name: 'a' },
  }
  await bench.call(ImageView, 'POST', '/api/images/base', image)
  await bench.answer('POST', '/api/machines/a/provision', { image: 'base' })
  await bench.submit('r', [derivation('job')])
  for (let beat = 0; beat < 10; beat += 1) await pass(bench, 4_000)
  assert.deepEqual((await commands(bench)).toSorted(), [
    'off a by ann: done',
    'off b by ann: done',
    'provision a by ann: waiting',
  ])
  const { machines: scaled } = await bench.call(AutoscaleView, 'GET', '/api/autoscale')
  assert.match(scaled.find(({ name }) => name === 'a')?.why ?? '', /^it is back in about /)
})

test('power: a machine without `wake` stays off even if jobs are waiting', async () => {
  await using bench = await Bench.open()
  await sleeping(bench, ['a'])
  await bench.submit('r', [derivation('job')])
  for (let beat = 0; beat < 3; beat += 1) await pass(bench, 4_000)
  assert.deepEqual(await commands(bench), ['off a by ann: done'])
})

test("power: only nodes with the secret's tag get the password, and a node switches only its own machines", async () => {
  await using bench = await Bench.open()
  const secret = { tag: 'power', users: [], value: Buffer.from('geheim').toString('base64') }
  assert.equal((await bench.answer('POST', '/api/secrets/bmc', secret)).status, 200)
  const order = { power: 'ipmi:a', secret: 'bmc', via: 'lab' }
  await bench.call(MachineView, 'POST', '/api/machines/a', order)
  await pass(bench, MINUTE_MS)
  await bench.call(z.array(PowerView), 'POST', '/api/power', { machines: ['a'], action: 'on' })
  assert.deepEqual(await work(bench, 'other'), [])
  assert.deepEqual(await work(bench, 'lab'), [])
  const [failed] = await bench.call(z.array(PowerView), 'GET', '/api/power')
  assert.match(failed?.note ?? '', /lab is not given the secret bmc/)
  assert.equal((await machines(bench))[0]?.state, 'unknown', 'nobody has asked the machine')
})

const scale = (bench: Bench) => bench.call(AutoscaleView, 'GET', '/api/autoscale')

test('power: with autoscaling enabled, idle machines are powered off unless they are still needed', async () => {
  await using bench = await Bench.open()
  for (const name of ['a', 'b']) {
    bench.node(name)
    await bench.call(MachineView, 'POST', `/api/machines/${name}`, { power: `ipmi:${name}` })
  }
  const live = async (minutes: number): Promise<void> => {
    for (let at = 0; at < 3 * minutes; at += 1) {
      for (const name of ['a', 'b']) bench.tell(name)
      await pass(bench, MINUTE_MS / 3)
      // Lets pending writes finish between heartbeats.
      await turnOver()
    }
  }
  await live(5)
  const before = (await scale(bench)).machines
  assert.deepEqual(
    before.map(({ action, why }) => [action, why]),
    [
      [null, 'idle for 4m40s of 15m'],
      [null, 'idle for 4m40s of 15m'],
    ],
  )
  await live(20)
  assert.deepEqual(await commands(bench), [], 'it only tells what it would do')
  assert.deepEqual(
    (await scale(bench)).machines.map(({ action }) => action),
    ['off', 'off'],
  )
  bench.unsaved = 'it alone has 3 outputs of jobs'
  await bench.call(AutoscaleView, 'POST', '/api/autoscale', { isOn: true, awake: 1 })
  await live(2)
  assert.deepEqual(await commands(bench), [])
  assert.deepEqual(
    (await scale(bench)).machines.map(({ why }) => why),
    ['1 machine for x86_64-linux stays on', 'it alone has 3 outputs of jobs'],
  )
  bench.unsaved = undefined
  await live(3)
  assert.deepEqual(await commands(bench), ['off b by autoscale: waiting'])
})

test('power: a worker with the store role is powered off only if another store node stays on', async () => {
  await using bench = await Bench.open()
  for (const name of ['a', 'b']) {
    bench.node(name, ['worker', 'store'])
    await bench.call(MachineView, 'POST', `/api/machines/${name}`, { power: `ipmi:${name}` })
  }
  const why = async () => (await scale(bench)).machines.map((machine) => machine.why)
  const alone =
    'it keeps blobs for others, and no other store node stays on: give the root the role store'
  assert.deepEqual(await why(), [alone, alone], 'each could go while the other one goes')
  await bench.call(AutoscaleView, 'POST', '/api/autoscale', { isOn: true })
  assert.deepEqual(await why(), [alone, alone])
  bench.node('keeper', ['store'])
  assert.deepEqual(await why(), ['idle for 0s of 15m', 'idle for 0s of 15m'])
  await bench.call(MachineView, 'POST', '/api/machines/keeper', { power: 'ipmi:keeper' })
  await bench.call(AutoscaleView, 'POST', '/api/autoscale', { isOn: true })
  assert.deepEqual(await why(), [
    'idle for 0s of 15m',
    'idle for 0s of 15m',
    'it keeps blobs for others: it has the role store alone',
  ])
})

test('power: a machine that must be powered on by hand does not stop the autoscaler from waking another', async () => {
  await using bench = await Bench.open()
  await sleeping(bench, ['a'])
  await sleeping(bench, ['b'], { wake: true })
  await bench.submit('r', [derivation('job')])
  for (let beat = 0; beat < 3; beat += 1) await pass(bench, 4_000)
  assert((await commands(bench)).includes('on b by autoscale: waiting'))
  const told = (await scale(bench)).machines.map(({ why }) => why)
  assert.equal(told[0], 'it is switched by hand')
})

test('power: removing a machine keeps the commands of other machines', async () => {
  await using bench = await Bench.open()
  await sleeping(bench, ['a', 'b'])
  await bench.call(MachineView, 'POST', '/api/machines/a/remove', {})
  await bench.call(z.array(PowerView), 'POST', '/api/power', { machines: ['b'], action: 'on' })
  assert.deepEqual(await commands(bench), ['on b by ann: waiting', 'off b by ann: done'])
  assert.deepEqual(
    (await work(bench, 'root')).map(({ machine }) => machine.name),
    ['b'],
  )
})

test('power: waking a machine ends its drain', async () => {
  await using bench = await Bench.open()
  await sleeping(bench, ['a'])
  const drained = async () => (await bench.call(z.array(DrainView), 'GET', '/api/drains')).length
  assert.equal(await drained(), 1)
  await bench.call(z.array(PowerView), 'POST', '/api/power', { machines: ['a'], action: 'on' })
  await pass(bench, 4_000)
  assert.equal(await drained(), 0)
})

test('power: undraining a machine cancels its pending power-off', async () => {
  await using bench = await Bench.open()
  bench.node('a')
  await bench.call(MachineView, 'POST', '/api/machines/a', { power: 'ipmi:a' })
  await bench.submit('r', [derivation('job')])
  bench.tell('a')
  await bench.call(z.array(PowerView), 'POST', '/api/power', { machines: ['a'], action: 'off' })
  const selector = `peer=${peerOf('a')}`
  assert.equal((await bench.answer('POST', '/api/nodes/undrain', { selector })).status, 200)
  assert.deepEqual(await work(bench, 'root'), [])
  const [off] = await bench.call(z.array(PowerView), 'GET', '/api/power')
  assert.deepEqual(
    [off?.state, off?.note],
    ['dropped', 'somebody has ended its drain: it takes jobs again'],
  )
})

test('power: a machine whose node is offline does not count as awake', async () => {
  await using bench = await Bench.open()
  await sleeping(bench, ['a'], { wake: true })
  bench.node('b')
  await bench.call(MachineView, 'POST', '/api/machines/b', { power: 'ipmi:b', wake: true })
  await bench.call(AutoscaleView, 'POST', '/api/autoscale', { awake: 1 })
  const beats = async (): Promise<string[]> => {
    for (let beat = 0; beat < 4; beat += 1) await pass(bench, 4_000)
    return (await commands(bench)).filter((line) => line.startsWith('on '))
  }
  assert.deepEqual(await beats(), [])
  bench.owner.apply({ type: 'node-down', peerId: peerOf('b'), note: '' })
  assert.deepEqual(await beats(), ['on a by autoscale: waiting'])
})

test('power: machines are woken during the configured hours even without jobs', async () => {
  await using bench = await Bench.open()
  await sleeping(bench, ['a', 'b'], { wake: true })
  // In local time.
  const hour = new Date(bench.clock.wallMs()).getHours()
  const hours = `${(hour + 1) % 24}:00-${(hour + 3) % 24}:00`
  const set = await bench.call(AutoscaleView, 'POST', '/api/autoscale', { hours, awake: 1 })
  assert.deepEqual([set.awake, set.holds, set.hours.length], [0, null, 1])
  await pass(bench, MINUTE_MS)
  const woken = async () => (await commands(bench)).filter((line) => line.startsWith('on '))
  assert.deepEqual(await woken(), [])
  await pass(bench, 60 * MINUTE_MS)
  await pass(bench, MINUTE_MS / 2)
  assert.deepEqual(await woken(), ['on a by autoscale: waiting'])
  assert.equal((await scale(bench)).holds, set.hours[0]?.hours)
  const more = await bench.call(AutoscaleView, 'POST', '/api/autoscale', {
    hours,
    idleMs: MINUTE_MS,
  })
  assert.deepEqual(more.hours, [{ ...set.hours[0], idleMs: MINUTE_MS }])
  const none = await bench.call(AutoscaleView, 'POST', '/api/autoscale', { hours: null })
  assert.deepEqual(none.hours, [])
})

test('power: no machine is woken if the running machines will finish the jobs soon', async () => {
  await using bench = await Bench.open()
  await sleeping(bench, ['a', 'b'], { wake: true })
  bench.node('c')
  // Four jobs run at once, at 10 s each.
  const jobs = Array.from({ length: 5 }, (_, at) => derivation(`job-${at}`))
  await bench.submit('r', jobs)
  for (let beat = 0; beat < 4; beat += 1) {
    bench.tell('c')
    await pass(bench, 4_000)
  }
  assert.deepEqual(
    (await commands(bench)).filter((line) => line.startsWith('on ')),
    [],
  )
  // The duration of the jobs is unknown, and the last job has now waited too long.
  for (let beat = 0; beat < 60; beat += 1) {
    bench.tell('c')
    await pass(bench, 4_000)
  }
  const woken = (await commands(bench)).filter((line) => line.startsWith('on '))
  assert.deepEqual(woken, ['on a by autoscale: waiting'])
})

test('power: a machine that fails to boot another system is restarted once, then marked broken', async () => {
  await using bench = await Bench.open()
  const ended = async (action: string): Promise<void> => {
    // The first poll starts draining the node.
    if (action === 'off') await work(bench, 'root')
    const given = await work(bench, action === 'boot' ? 'a' : 'root')
    assert.deepEqual(
      given.map((task) => task.action),
      [action],
    )
    const isOn = action !== 'off'
    await work(bench, action === 'boot' ? 'a' : 'root', [{ id: given[0]?.id ?? '', isOn }])
    await pass(bench, MINUTE_MS)
  }
  const order = { power: 'ipmi:a' }
  await bench.call(MachineView, 'POST', '/api/machines/a', order)
  const refused = await bench.problem('POST', '/api/machines/a/boot', { entry: 'Other' })
  assert.match(refused.detail, /^no node is there on a/)
  bench.node('a')
  await pass(bench, MINUTE_MS)
  await bench.call(z.array(PowerView), 'POST', '/api/machines/a/boot', { entry: 'Other' })
  // The machine's own node sets the boot entry; the controlling node does the power cycle.
  assert.deepEqual(await work(bench, 'root'), [])
  await ended('boot')
  await ended('off')
  bench.owner.apply({ type: 'node-down', peerId: peerOf('a'), note: '' })
  await ended('on')
  await pass(bench, 10 * MINUTE_MS)
  assert((await commands(bench)).includes('off a by autoscale: waiting'), 'it is restarted')
  await pass(bench, MINUTE_MS)
  await ended('off')
  await ended('on')
  await pass(bench, 10 * MINUTE_MS)
  assert.equal((await machines(bench))[0]?.state, 'broken')
})

test('power: a kernel panic on its console marks a machine as broken only while it boots', async () => {
  await using bench = await Bench.open()
  await sleeping(bench, ['a'])
  const line = 'Kernel panic'
  await work(bench, 'root', [], [{ machine: 'a', line }])
  assert.equal((await machines(bench))[0]?.state, 'off')
  await bench.call(z.array(PowerView), 'POST', '/api/power', { machines: ['a'], action: 'on' })
  const [on] = await work(bench, 'root')
  await work(bench, 'root', [{ id: on?.id ?? '' }])
  await work(bench, 'other', [], [{ machine: 'a', line }])
  assert.equal((await machines(bench))[0]?.state, 'waking', 'another node has no say')
  await work(bench, 'root', [], [{ machine: 'a', line }])
  const [broken] = await machines(bench)
  assert.deepEqual([broken?.state, broken?.note], ['broken', 'its console says: Kernel panic'])
})
