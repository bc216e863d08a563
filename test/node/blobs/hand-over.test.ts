/** What a node has built and others lack is brought to a store node, as long as there is time. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setImmediate } from 'node:timers/promises'
import { pino } from 'pino'
import { handOver, ROOT_AWAY_MS_MAX } from '../../../src/node/blobs/hand-over.ts'
import { sha256 } from '../../../src/wire/digest.ts'
import type { PeerRecord } from '../../../src/wire/peer-record.ts'
import type { Entry } from '../../../src/wire/tree.ts'
import { ManualClock } from '../manual-clock.ts'

const STORE: PeerRecord = {
  peerId: '12D3KooWDFoRzo8QNoBiKR2vw25J4VW8YTYKQFDCbvnyGnqMMfxM',
  name: 'store',
  roles: ['store'],
  addresses: [],
  http: null,
}
const OUTPUT: Entry = { kind: 'file', digest: sha256(Buffer.from('a')), size: 1, executable: false }

/** `ways` are what becomes of each try. */
function bench(ways: readonly ('no answer' | 'no store' | 'breaks off' | 'taken')[]) {
  const clock = new ManualClock()
  const ending = new AbortController()
  let tries = 0
  const over = handOver(
    {
      clock,
      log: pino({ level: 'silent' }),
      async stores() {
        const way = ways[tries++]
        if (way === 'no answer') throw new Error('the root is away')
        return way === 'no store' ? [] : [STORE]
      },
      async push(entries) {
        assert.deepEqual(entries, [OUTPUT])
        if (ways[tries - 1] !== 'taken') throw new Error('the connection was lost')
      },
    },
    [OUTPUT],
    ending.signal,
  ).then(() => 'over')
  const after = async (ms: number): Promise<string> => {
    clock.step(ms)
    return Promise.race([over, setImmediate('goes on')])
  }
  return { after, tries: () => tries, end: () => ending.abort() }
}

test('hand-over: tried until a store node has all', async () => {
  const { after, tries } = bench(['no answer', 'breaks off', 'taken'])
  assert.equal(await after(0), 'goes on')
  assert.equal(await after(2_000), 'goes on')
  assert.equal(await after(2_000), 'over')
  assert.equal(tries(), 3)
})

test('hand-over: nothing waits for a store node that the mesh does not have', async () => {
  assert.equal(await bench(['no store']).after(0), 'over')
})

test('hand-over: a root that stays away is not waited for', async () => {
  const { after, tries } = bench(['no answer', 'no answer'])
  assert.equal(await after(0), 'goes on')
  assert.equal(await after(ROOT_AWAY_MS_MAX), 'over')
  assert.equal(tries(), 1)
})

test('hand-over: it ends with its time', async () => {
  const { after, end } = bench(['no answer'])
  assert.equal(await after(0), 'goes on')
  end()
  assert.equal(await after(0), 'over')
})

test('hand-over: where the first store node cannot be reached the next one has all at once', async () => {
  const tried: string[] = []
  await handOver(
    {
      clock: new ManualClock(),
      log: pino({ level: 'silent' }),
      stores: async () => [{ ...STORE, name: 'worker' }, STORE],
      async push(_, { name }) {
        tried.push(name)
        if (name === 'worker') throw new Error('it has no address to dial')
      },
    },
    [OUTPUT],
    AbortSignal.timeout(10_000),
  )
  assert.deepEqual(tried, ['worker', 'store'])
})
