/** Which jobs a session sends to which slots, and what it does when a worker fails. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setImmediate as turn } from 'node:timers/promises'
import { Session } from '../../src/jobs/session.ts'
import type { DirectJob, DirectJobOutcome } from '../../src/wire/api/direct-jobs.ts'
import { ReturnDirectJobsRequest, slotKindOf } from '../../src/wire/jobs/direct.ts'
import { ManualClock } from '../node/manual-clock.ts'
import { derivation } from '../scheduler/samples.ts'

const id = 's-0123456789abcdef'
const shape = slotKindOf(derivation('any')) ?? assert.fail()
const LOST = { kind: 'lost', mayHaveStarted: true } as const
const unasked = () => assert.fail()

function open(mayRunTwice: boolean, ...workers: string[]) {
  const [sent, returned] = [new Array<string>(), new Array<string>()]
  const answers = new Map<string, (outcome: DirectJobOutcome) => void>()
  const run = ({ worker, derivation: { name } }: DirectJob) => {
    sent.push(`${name}@${worker}`)
    return new Promise<DirectJobOutcome>((resolve) => void answers.set(name, resolve))
  }
  const port = () => ({
    ...{ submit: unasked, cancel: unasked, get: unasked, events: unasked },
    post: async (_: string, body: unknown) =>
      returned.push(...ReturnDirectJobsRequest.parse(body).names),
    direct: { run, release: unasked },
  })
  const session = new Session(
    { clock: new ManualClock(), port, onBuilt() {}, onDemand() {} },
    { id, mayRunTwice },
  )
  session.request = 'r-any'
  const pools = workers.map((name) => ({ shape, peerId: name, name, record: name, slots: ['a'] }))
  const add = (name: string) =>
    session.add({ derivation: derivation(name), title: '', signal: new AbortController().signal })
  return {
    ...{ sent, returned, session, add },
    clear: (...cleared: string[]) => {
      for (const name of cleared) add(name)
      session.update({ session: id, cleared, withheld: [], pools })
    },
    end: async (
      name: string,
      outcome: DirectJobOutcome = {
        kind: 'built',
        result: { name, cached: false, node: 'w', buildMs: 10 },
      },
    ) => {
      answers.get(name)?.(outcome)
      await turn()
    },
  }
}

test('session: a slot gets a second job only once jobs are known to be short', async () => {
  const { sent, clear, end } = open(false, 'w1')
  clear('a', 'b', 'c', 'd')
  assert.deepEqual(sent, ['a@w1'])
  await end('a')
  assert.deepEqual(sent, ['a@w1', 'b@w1', 'c@w1'])
})

for (const mayRunTwice of [true, false]) {
  const kind = mayRunTwice ? 'a compile' : 'an action'

  test(`session: after a lost connection ${kind} goes to ${mayRunTwice ? 'another worker' : 'the root'}`, async () => {
    const { sent, returned, clear, end } = open(mayRunTwice, 'w1', 'w2')
    clear('a')
    await end('a', LOST)
    assert.deepEqual([sent, returned], mayRunTwice ? [['a@w1', 'a@w2'], []] : [['a@w1'], ['a']])
  })

  test(`session: after eight cache misses ${kind} ${mayRunTwice ? 'skips' : 'waits for'} its lookup`, async () => {
    const { sent, session, add, clear, end } = open(mayRunTwice, 'w1')
    for (const name of 'abcdefgh') {
      clear(name)
      await end(name)
    }
    add('i')
    session.sawHit()
    add('j')
    assert.deepEqual(sent.slice(8), mayRunTwice ? ['i@w1'] : [])
  })
}

test('session: without a route to any slot, all jobs go back to the root', async () => {
  const { returned, clear, end } = open(true, 'w1')
  clear('a', 'b')
  await end('a', { ...LOST, mayHaveStarted: false })
  assert.deepEqual(returned, ['b', 'a'])
})

test('session: jobs that the root has approved to run overtake those awaiting a cache lookup, and are sent once', async () => {
  const { sent, session, add, clear, end } = open(false, 'w1')
  for (const name of 'xyz') add(name)
  clear('a', 'b', 'c')
  assert.equal(session.mayGather(), true)
  session.update({ session: id, cleared: ['a', 'b', 'y'], withheld: ['c'] })
  for (const name of 'aby') await end(name)
  assert.deepEqual(sent, ['a@w1', 'b@w1', 'y@w1'])
  assert.equal(session.mayGather(), false)
})
