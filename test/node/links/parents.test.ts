/** Reconnection to parents: first with a manual clock and fake links, then over libp2p with kill -9. */
import assert from 'node:assert/strict'
import { fork, type ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { test } from 'node:test'
import { systemClock } from '../../../src/base/clock.ts'
import { MeshError } from '../../../src/base/errors.ts'
import { createParentConnector, type ParentConnector } from '../../../src/node/links/parents.ts'
import { openPeerLink, type PeerLink } from '../../../src/node/links/peer-link.ts'
import { WORK_FRAME_BYTES_MAX } from '../../../src/wire/codec/frame-channel.ts'
import { WORK_PROTOCOL } from '../../../src/wire/work/work-messages.ts'
import { log, random, StepClock, turnOver } from '../../store/support.ts'
import { hello, host, until } from '../hosts.ts'

const FIRST = '/ip4/192.0.2.1/tcp/1'
const SECOND = '/ip4/192.0.2.2/tcp/1'

/** A world of parents that are up or down. */
class World {
  readonly clock = new StepClock()
  readonly up = new Set<string>()
  readonly hanging = new Set<string>()
  /** These answer a probe, and then give no link. */
  readonly refusing = new Set<string>()
  /** When each try was made, and where. */
  readonly tries: [number, string][] = []
  readonly links: PeerLink[] = []
  readonly parents: ParentConnector

  constructor(addresses: readonly string[]) {
    this.parents = createParentConnector(
      {
        clock: this.clock,
        random,
        log,
        connect: async (address, { signal }) => {
          this.tries.push([this.clock.nowMs(), address])
          if (this.hanging.has(address))
            await new Promise((_, reject) =>
              signal.addEventListener('abort', () => reject(signal.reason)),
            )
          if (!this.up.has(address))
            throw new MeshError('MESH0120', `${address}: down`, { hints: ['start it'] })
          return fakeLink(address)
        },
        isBack: async (address) => this.up.has(address) || this.refusing.has(address),
      },
      { addresses, onLink: (link) => this.links.push(link) },
    )
  }

  /** Lets `ms` pass in small steps, with turns for the promises. */
  async pass(ms: number): Promise<void> {
    for (let left = ms; left > 0; left -= 25) {
      this.clock.step(Math.min(25, left))
      await turnOver()
    }
  }
}

function unused(): never {
  assert.fail('not used here')
}

function fakeLink(peerId: string): PeerLink {
  const closed = Promise.withResolvers<string>()
  return {
    peerId,
    remote: hello(peerId, 'parent'),
    requestSync: unused,
    requestDesired: unused,
    call: unused,
    stream: unused,
    isHeard: true,
    close: closed.resolve,
    closed: closed.promise,
  }
}

test('parents: connects to the first reachable parent in order of preference', async () => {
  const world = new World([FIRST, SECOND])
  world.up.add(SECOND)
  world.parents.start()
  world.parents.start()
  await turnOver()
  assert.equal(world.parents.link()?.peerId, SECOND)
  assert.deepEqual(world.parents.status(), [
    {
      address: FIRST,
      connected: false,
      error: `${FIRST}: down`,
      code: 'MESH0120',
      hints: ['start it'],
    },
    { address: SECOND, connected: true, error: null, code: null, hints: [] },
  ])
  world.up.add(FIRST)
  await world.pass(20_000)
  assert.equal(world.links.length, 1, 'a link that works is kept for a while')
  world.links[0]?.close('the peer hung up')
  await turnOver()
  assert.equal(world.parents.link()?.peerId, FIRST, 'reconnects at once, by preference')
  assert.equal(world.parents.status()[1]?.error, 'the peer hung up')
  await world.parents.stop()
})

test('parents: retries forever, backing off from 250 ms to 15 s', async () => {
  const world = new World([FIRST])
  world.parents.start()
  await turnOver()
  await world.pass(600_000)
  const gaps = world.tries.slice(1).map(([atMs], index) => atMs - (world.tries[index]?.[0] ?? 0))
  assert(gaps.length > 40, `${gaps.length} tries in 10 minutes`)
  assert((gaps[0] ?? 0) >= 125 && (gaps[0] ?? 0) <= 275, `first after ${gaps[0]} ms`)
  assert(
    gaps.every((gap) => gap <= 15_025),
    'never more than 15 s',
  )
  assert(
    gaps.slice(10).every((gap) => gap >= 7_500),
    'backs off',
  )
  world.up.add(FIRST)
  await world.pass(15_025)
  assert(world.parents.link() !== undefined)
  await world.parents.stop()
})

test('parents: backs off from a parent that drops every new link', async () => {
  const world = new World([FIRST])
  world.up.add(FIRST)
  world.parents.start()
  for (let round = 0; round < 2_000; round++) {
    world.parents.link()?.close('go away')
    await world.pass(25)
  }
  assert(world.tries.length < 20, `${world.tries.length} tries in 50 s`)
  await world.parents.stop()
})

test('parents: a hung dial times out after 15 s, and the next parent is tried', async () => {
  const world = new World([FIRST, SECOND])
  world.hanging.add(FIRST)
  world.up.add(SECOND)
  world.parents.start()
  await world.pass(14_975)
  assert.equal(world.parents.link(), undefined)
  await world.pass(50)
  assert.equal(world.parents.link()?.peerId, SECOND)
  assert.match(world.parents.status()[0]?.error ?? '', /no link within 15 s/)
  await world.parents.stop()
})

test('parents: stop works in every state and is idempotent', async () => {
  for (const state of ['unstarted', 'waiting', 'connecting', 'linked']) {
    const world = new World([FIRST])
    if (state === 'connecting') world.hanging.add(FIRST)
    if (state === 'linked') world.up.add(FIRST)
    if (state !== 'unstarted') world.parents.start()
    await turnOver()
    await Promise.all([world.parents.stop(), world.parents.stop()])
    assert.equal(world.parents.link(), undefined, state)
    if (state === 'linked') assert.equal(await world.links[0]?.closed, 'this node is stopping')
    const count = world.tries.length
    await world.pass(30_000)
    assert.equal(world.tries.length, count, state)
  }
})

test('parents: an empty address list starts nothing', async () => {
  await using parents = new World([]).parents
  parents.start()
  assert.deepEqual(parents.status(), [])
})

async function startParent(
  identity: number,
  listen: string,
): Promise<{ child: ChildProcess; address: string }> {
  const child = fork(
    join(import.meta.dirname, 'idle-host.ts'),
    [String(identity), listen, WORK_PROTOCOL],
    { execArgv: [] },
  )
  const [[address]] = await once(child, 'message')
  return { child, address }
}

test('parents: the link comes back after the parent was killed and started again', async () => {
  // The parent echoes each frame, so this node receives its own hello.
  await using node = await host(31, { listen: [] })
  // No other test uses this address, so the port is still free for the restart.
  const first = await startParent(32, '/ip4/127.0.31.32/tcp/0')
  const links: PeerLink[] = []
  const clock = systemClock()
  await using parents = createParentConnector(
    {
      clock,
      random,
      log,
      connect: async (address, { signal }) => {
        const channel = await node.open({ addresses: [address] }, WORK_PROTOCOL, {
          frameBytesMax: WORK_FRAME_BYTES_MAX,
          signal,
        })
        const own = hello(channel.remotePeer, 'echo')
        return openPeerLink(
          { channel, clock, log },
          { hello: own, handlers: () => ({ onCall: () => assert.fail('no calls') }), signal },
        )
      },
    },
    { addresses: [first.address], onLink: (link) => links.push(link) },
  )
  parents.start()
  await until(() => links.length === 1)
  first.child.kill('SIGKILL')
  assert.equal(await links[0]?.closed, 'the peer hung up')
  await until(() => /ECONNREFUSED/.test(parents.status()[0]?.error ?? ''))
  const second = await startParent(32, first.address.replace(/\/p2p\/.*/, ''))
  assert.equal(second.address, first.address)
  await until(() => links.length === 2)
  assert.deepEqual(parents.status(), [
    { address: first.address, connected: true, error: null, code: null, hints: [] },
  ])
  second.child.kill('SIGKILL')
})

test('parents: a node returns to its preferred parent, and ever more rarely to one that refuses it', async () => {
  const world = new World([FIRST, SECOND])
  await using parents = world.parents
  const leap = async (ms: number): Promise<void> => {
    for (let left = ms; left > 0; left -= 5_000) {
      world.clock.step(5_000)
      await turnOver()
    }
  }
  world.up.add(SECOND)
  parents.start()
  await leap(120_000)
  assert.deepEqual(
    world.links.map(({ peerId }) => peerId),
    [SECOND],
  )
  world.refusing.add(FIRST)
  await leap(600_000)
  assert.equal(world.links.length, 5)
  assert.equal(parents.link()?.peerId, SECOND)
  world.up.add(FIRST)
  await leap(600_000)
  assert.deepEqual([world.links.length, parents.link()?.peerId], [6, FIRST])
})
