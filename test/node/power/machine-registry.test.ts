/** Tests of the root's machine registry and its queue of power commands, on a manual clock. */
import assert from 'node:assert/strict'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { systemRandom } from '../../../src/base/random.ts'
import { MachineRegistry } from '../../../src/node/power/machine-registry.ts'
import { fileDocument } from '../../../src/node/state/documents.ts'
import { ManualClock } from '../manual-clock.ts'

const QUIET_MS = 5_000
const NOTHING = { boot: 'b-1', running: [], ended: [] }
const DAY_MS = 24 * 3600_000

async function openBook(t: TestContext, powers: Readonly<Record<string, string>>) {
  const directory = mkdtempSync(join(tmpdir(), 'mesh-machines-'))
  t.after(() => rmSync(directory, { recursive: true }))
  const clock = new ManualClock()
  const open = async () =>
    new MachineRegistry({ clock, random: systemRandom() }, fileDocument(directory, 'machines'))
  const machineRegistry = await open()
  for (const [name, power] of Object.entries(powers))
    await machineRegistry.put(name, { power, macs: [], wake: false, sleep: false }, 'ann')
  clock.step(QUIET_MS)
  return { machineRegistry, clock, open }
}

/** Returns the commands that are due for the controlling node, formatted like `on a`. */
async function taken(
  machineRegistry: MachineRegistry,
  report: Parameters<MachineRegistry['take']>[0] = NOTHING,
) {
  const { due, againMs } = await machineRegistry.take(
    report,
    () => true,
    () => true,
  )
  const words = due.map(({ command, isAgain }) =>
    [...(isAgain ? ['again'] : []), command.action, command.machine].join(' '),
  )
  return { words, againMs, ids: due.map(({ command }) => command.id) }
}

const ended = (id = '', isDone = true, isOn: boolean | null = true, note = '') => ({
  ...NOTHING,
  ended: [{ id, isDone, isBroken: !isDone, isOn, note }],
})
const order = (
  machineRegistry: MachineRegistry,
  action: 'on' | 'off' | 'cycle' | 'status',
  ...machines: string[]
) => machineRegistry.order({ machines, force: false }, 'ann', () => ({ action }))

test('machines: only one command runs at a time per machine and per power strip', async (t) => {
  const { machineRegistry, clock } = await openBook(t, {
    a: 'fence:apc@10.0.0.1',
    b: 'fence:apc@10.0.0.1',
    c: 'fence:apc@10.0.0.2',
  })
  await order(machineRegistry, 'on', 'a', 'b', 'c')
  const first = await taken(machineRegistry)
  assert.deepEqual(first.words, ['on a', 'on c'])
  const [a = '', c = ''] = first.ids
  assert.deepEqual((await taken(machineRegistry, { ...NOTHING, running: [a, c] })).words, [])
  assert.deepEqual((await taken(machineRegistry, { ...ended(a), running: [c] })).words, ['on b'])
  // The quiet period applies to the machine itself, not to other machines on the strip.
  await order(machineRegistry, 'off', 'a')
  const b = machineRegistry.commands.find(({ machine }) => machine === 'b')?.id
  const early = await taken(machineRegistry, { ...ended(b), running: [c] })
  assert.deepEqual([early.words, early.againMs], [[], QUIET_MS])
  clock.step(QUIET_MS)
  assert.deepEqual((await taken(machineRegistry, { ...NOTHING, running: [c] })).words, ['off a'])
})

test('machines: a power cycle runs off and then on, and stops if off fails', async (t) => {
  const { machineRegistry, clock } = await openBook(t, { a: 'ipmi:10.0.0.1' })
  await order(machineRegistry, 'cycle', 'a')
  const { words, ids } = await taken(machineRegistry)
  assert.deepEqual(words, ['off a'])
  assert.deepEqual((await taken(machineRegistry, ended(ids[0], true, false))).words, [])
  clock.step(QUIET_MS)
  const on = await taken(machineRegistry)
  assert.deepEqual(on.words, ['on a'])
  await taken(machineRegistry, ended(on.ids[0]))
  await order(machineRegistry, 'cycle', 'a')
  clock.step(QUIET_MS)
  const off = await taken(machineRegistry)
  assert.deepEqual(
    (await taken(machineRegistry, ended(off.ids[0], false, null, 'no answer'))).words,
    [],
  )
  assert.deepEqual(
    machineRegistry.commands.slice(0, 2).map(({ action, state }) => [action, state]),
    [
      ['on', 'dropped'],
      ['off', 'failed'],
    ],
  )
  assert.equal(machineRegistry.find('a').broken, 'no answer')
  await assert.rejects(order(machineRegistry, 'on', 'a'), {
    code: 'MESH0604',
    message: 'a is broken: no answer',
  })
  await order(machineRegistry, 'status', 'a')
  await machineRegistry.change('a', { broken: null })
  assert.equal((await order(machineRegistry, 'on', 'a')).length, 1)
})

test('machines: a command is marked as a retry after the controlling node crashes', async (t) => {
  const { machineRegistry, open } = await openBook(t, { a: 'ipmi:10.0.0.1' })
  await order(machineRegistry, 'off', 'a')
  assert.deepEqual((await taken(machineRegistry)).words, ['off a'])
  // The response was lost, so the node has not started the command.
  assert.deepEqual((await taken(machineRegistry)).words, ['off a'])
  const afterwards = { ...NOTHING, boot: 'b-2' }
  assert.deepEqual((await taken(machineRegistry, afterwards)).words, ['again off a'])
  const later = await open()
  assert.deepEqual(
    (
      await later.take(
        NOTHING,
        () => true,
        () => true,
      )
    ).againMs,
    QUIET_MS,
  )
})

test('machines: while the controlling node is offline, commands are deduplicated and expire after a day', async (t) => {
  const { machineRegistry, clock } = await openBook(t, { a: 'wol:52-54-00-12-34-56' })
  const [first] = await order(machineRegistry, 'on', 'a')
  for (let at = 0; at < 100; at += 1) await order(machineRegistry, 'on', 'a')
  assert.deepEqual(await order(machineRegistry, 'on', 'a'), [first])
  await order(machineRegistry, 'off', 'a')
  assert.deepEqual(
    machineRegistry.commands.map(({ action, state }) => [action, state]),
    [
      ['off', 'waiting'],
      ['on', 'dropped'],
    ],
  )
  clock.step(DAY_MS + 1)
  assert.deepEqual((await taken(machineRegistry)).words, [])
  assert.equal(machineRegistry.commands[0]?.state, 'dropped')
  assert.deepEqual(machineRegistry.find('a').macs, ['52:54:00:12:34:56'])
})

test('machines: a node switches only its own machines, and only after their jobs have finished', async (t) => {
  const { machineRegistry } = await openBook(t, { a: 'ipmi:10.0.0.1' })
  await order(machineRegistry, 'off', 'a')
  assert.deepEqual(
    (
      await machineRegistry.take(
        NOTHING,
        () => false,
        () => true,
      )
    ).due,
    [],
  )
  assert.deepEqual(
    (
      await machineRegistry.take(
        NOTHING,
        () => true,
        () => false,
      )
    ).due,
    [],
  )
  const { ids } = await taken(machineRegistry)
  await machineRegistry.take(
    ended(ids[0]),
    () => false,
    () => true,
  )
  assert.equal(machineRegistry.nextOf('a')?.state, 'running')
})

test('machines: a command that was running in an old backup is not run again', async (t) => {
  const { machineRegistry, clock, open } = await openBook(t, { a: 'ipmi:10.0.0.1' })
  await order(machineRegistry, 'off', 'a')
  assert.deepEqual((await taken(machineRegistry)).words, ['off a'])
  clock.step(DAY_MS + 1)
  const restored = await open()
  clock.step(QUIET_MS)
  assert.deepEqual((await taken(restored)).words, [])
  assert.deepEqual(
    restored.commands.map(({ state, note }) => [state, note]),
    [['dropped', 'its node has not reported its end within a day']],
  )
})
