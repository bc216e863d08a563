/** A member finds the leader among roots whose ports are open, of which one may be paused. */
import assert from 'node:assert/strict'
import { test, type TestContext } from 'node:test'
import { pino } from 'pino'
import { tasksOn } from '../../../support/tasks.ts'
import { sleep } from '../../../../src/base/clock.ts'
import { RootFinder } from '../../../../src/node/coordinator/uplink/root-finder.ts'
import type { PeerLink } from '../../../../src/node/links/peer-link.ts'
import type { RootList } from '../../../../src/wire/trust/roots.ts'
import { PEER_ID } from '../../../cli/fake-daemon.ts'
import { StepClock, temporaryDirectory } from '../../../store/support.ts'

const HANDSHAKE_MS = 5_000
const PARENT = `/ip4/127.0.0.1/tcp/9/p2p/${PEER_ID}`

/** The root `rN` has the port N. It is closed, paused, or leads in the term that `states` has for it. */
function memberOf(
  t: TestContext,
  states: Map<number, 'paused' | number>,
  { isListFirst = false } = {},
) {
  const clock = new StepClock()
  const directory = temporaryDirectory()
  const portOf = (address: string): number => Number(address.split('/')[4])
  const finder = new RootFinder(
    {
      tasks: tasksOn(clock),
      clock,
      log: pino({ level: 'silent' }),
      isListening: async (address) => states.has(portOf(address)),
      async termAt(address) {
        const state = states.get(portOf(address))
        if (state !== 'paused') return state
        await sleep(clock, HANDSHAKE_MS)
        return undefined
      },
      cut: () => undefined,
    },
    directory.path,
  )
  t.after(() => {
    finder[Symbol.dispose]()
    directory[Symbol.dispose]()
  })
  const opened: Pick<PeerLink, 'close' | 'peerId'> = {
    peerId: PEER_ID,
    close: () => (link = undefined),
  }
  let link = isListFirst ? undefined : opened
  const dials: number[] = []
  finder.addressFor(PARENT)
  finder.start({ link: () => link, redial: () => dials.push(portOf(finder.addressFor(PARENT))) })
  const roots = [1, 2, 3].map((port): RootList['roots'][number] => ({
    name: `r${port}`,
    places: [['127.0.0.1', port, port + 10]],
  }))
  finder.take({ term: 10, leader: 'r1', roots }, PEER_ID)
  link = opened
  return {
    dials,
    loseLink: () => link?.close('the peer is silent'),
    pass: (ms: number) => clock.run(sleep(clock, ms)),
  }
}

test('root finder: a member stays with the new leader and does not return to a paused one', async (t) => {
  const states = new Map<number, 'paused' | number>([[1, 'paused']])
  const { dials, pass } = memberOf(t, states)
  await pass(1_000)
  assert.deepEqual(dials, [])
  states.set(2, 11)
  await pass(20_000)
  assert.deepEqual(dials, [2])
})

test('root finder: a member that dials a paused leader moves on to its successor', async (t) => {
  const states = new Map<number, 'paused' | number>([[1, 'paused']])
  const { dials, loseLink, pass } = memberOf(t, states)
  loseLink()
  await pass(1_000)
  states.set(3, 11)
  await pass(1_000)
  assert.deepEqual(dials, [1, 3])
  states.set(3, 'paused').set(2, 12)
  await pass(1_000)
  assert.deepEqual(dials, [1, 3, 2])
})

test('root finder: a former leader that answers again is not dialled', async (t) => {
  const states = new Map<number, 'paused' | number>([
    [1, 10],
    [2, 11],
  ])
  const { dials, pass } = memberOf(t, states)
  await pass(20_000)
  assert.deepEqual(dials, [2])
})

test('root finder: a list that arrives before its link is in use also leads to the successor', async (t) => {
  const states = new Map<number, 'paused' | number>([[1, 10]])
  const { dials, pass } = memberOf(t, states, { isListFirst: true })
  await pass(1_000)
  assert.deepEqual(dials, [])
  states.set(2, 11)
  await pass(20_000)
  assert.deepEqual(dials, [2])
})
