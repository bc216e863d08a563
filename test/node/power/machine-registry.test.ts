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
  const book = await open()
  for (const [name, power] of Object.entries(powers))
    await book.put(name, { power, macs: [], wake: false, sleep: false }, 'ann')
  clock.step(QUIET_MS)
  return { book, clock, open }
}

/** Returns the commands that are due for the controlling node, formatted like `on a`. */
async function taken(
  book: MachineRegistry,
  report: Parameters<MachineRegistry['take']>[0] = NOTHING,
) {
  const { due, againMs } = await book.take(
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
  book: MachineRegistry,
  action: 'on' | 'off' | 'cycle' | 'status',
  ...machines: string[]
) => book.order({ machines, force: false }, 'ann', () => ({ action }))

test('machines: only one command runs at a time per machine and per power strip', async (t) => {
  const { book, clock } = await openBook(t, {
    a: 'fence:apc@10.0.0.1',
    b: 'fence:apc@10.0.0.1',
    c: 'fence:apc@10.0.0.2',
  })
  await order(book, 'on', 'a', 'b', 'c')
  const first = await taken(book)
  assert.deepEqual(first.words, ['on a', 'on c'])
  const [a = '', c = ''] = first.ids
  assert.deepEqual((await taken(book, { ...NOTHING, running: [a, c] })).words, [])
  assert.deepEqual((await taken(book, { ...ended(a), running: [c] })).words, ['on b'])
  // The quiet period applies to the machine itself, not to other machines on the strip.
  await order(book, 'off', 'a')
  const b = book.commands.find(({ machine }) => machine === 'b')?.id
  const early = await taken(book, { ...ended(b), running: [c] })
  assert.deepEqual([early.words, early.againMs], [[], QUIET_MS])
  clock.step(QUIET_MS)
  assert.deepEqual((await taken(book, { ...NOTHING, running: [c] })).words, ['off a'])
})

test('machines: a power cycle runs off and then on, and stops if off fails', async (t) => {
  const { book, clock } = await openBook(t, { a: 'ipmi:10.0.0.1' })
  await order(book, 'cycle', 'a')
  const { words, ids } = await taken(book)
  assert.deepEqual(words, ['off a'])
  assert.deepEqual((await taken(book, ended(ids[0], true, false))).words, [])
  clock.step(QUIET_MS)
  const on = await taken(book)
  assert.deepEqual(on.words, ['on a'])
  await taken(book, ended(on.ids[0]))
  await order(book, 'cycle', 'a')
  clock.step(QUIET_MS)
  const off = await taken(book)
  assert.deepEqual((await taken(book, ended(off.ids[0], false, null, 'no answer'))).words, [])
  assert.deepEqual(
    book.commands.slice(0, 2).map(({ action, state }) => [action, state]),
    [
      ['on', 'dropped'],
      ['off', 'failed'],
    ],
  )
  assert.equal(book.find('a').broken, 'no answer')
  await assert.rejects(order(book, 'on', 'a'), {
    code: 'MESH0604',
    message: 'a is broken: no answer',
  })
  await order(book, 'status', 'a')
  await book.change('a', { broken: null })
  assert.equal((await order(book, 'on', 'a')).length, 1)
})

test('machines: a command is marked as a retry after the controlling node crashes', async (t) => {
  const { book, open } = await openBook(t, { a: 'ipmi:10.0.0.1' })
  await order(book, 'off', 'a')
  assert.deepEqual((await taken(book)).words, ['off a'])
  // The response was lost, so the node has not started the command.
  assert.deepEqual((await taken(book)).words, ['off a'])
  const afterwards = { ...NOTHING, boot: 'b-2' }
  assert.deepEqual((await taken(book, afterwards)).words, ['again off a'])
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
  const { book, clock } = await openBook(t, { a: 'wol:52-54-00-12-34-56' })
  const [first] = await order(book, 'on', 'a')
  for (let at = 0; at < 100; at += 1) await order(book, 'on', 'a')
  assert.deepEqual(await order(book, 'on', 'a'), [first])
  await order(book, 'off', 'a')
  assert.deepEqual(
    book.commands.map(({ action, state }) => [action, state]),
    [
      ['off', 'waiting'],
      ['on', 'dropped'],
    ],
  )
  clock.step(DAY_MS + 1)
  assert.deepEqual((await taken(book)).words, [])
  assert.equal(book.commands[0]?.state, 'dropped')
  assert.deepEqual(book.find('a').macs, ['52:54:00:12:34:56'])
})

test('machines: a node switches only its own machines, and only after their jobs have finished', async (t) => {
  const { book } = await openBook(t, { a: 'ipmi:10.0.0.1' })
  await order(book, 'off', 'a')
  assert.deepEqual(
    (
      await book.take(
        NOTHING,
        () => false,
        () => true,
      )
    ).due,
    [],
  )
  assert.deepEqual(
    (
      await book.take(
        NOTHING,
        () => true,
        () => false,
      )
    ).due,
    [],
  )
  const { ids } = await taken(book)
  await book.take(
    ended(ids[0]),
    () => false,
    () => true,
  )
  assert.equal(book.nextOf('a')?.state, 'running')
})

test('machines: a command that was running in an old backup is not run again', async (t) => {
  const { book, clock, open } = await openBook(t, { a: 'ipmi:10.0.0.1' })
  await order(book, 'off', 'a')
  assert.deepEqual((await taken(book)).words, ['off a'])
  clock.step(DAY_MS + 1)
  const restored = await open()
  clock.step(QUIET_MS)
  assert.deepEqual((await taken(restored)).words, [])
  assert.deepEqual(
    restored.commands.map(({ state, note }) => [state, note]),
    [['dropped', 'its node has not reported its end within a day']],
  )
})
