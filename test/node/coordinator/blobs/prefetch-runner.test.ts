/** The order and the limits of the `pull` calls for prefetches. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import {
  PrefetchRunner,
  PULLS_PER_NODE_MAX,
  WAITING_PER_NODE_MAX,
} from '../../../../src/node/coordinator/blobs/prefetch-runner.ts'
import { fileEntry } from '../../../scheduler/samples.ts'
import { log, never, turnOver } from '../../../store/support.ts'

function openRunner() {
  const calls: { readonly text: string; end(isOk: boolean): void }[] = []
  const ended = new Set<string>()
  const earlierBytes: (number | undefined)[] = []
  const runner = new PrefetchRunner({
    log,
    signal: never,
    hasEnded: (request) => ended.has(request),
    copier: {
      holdersOf: (_, from) =>
        from?.map((peerId) => ({ peerId, name: peerId, roles: [], addresses: [], http: null })) ??
        [],
    },
    move: (peerId, call) =>
      new Promise((resolve, reject) => {
        const from = call.method === 'pull' ? call.from.map(({ name }) => name) : assert.fail()
        if (call.method === 'pull') earlierBytes.push(call.optional?.earlierBytes)
        calls.push({
          text: `${peerId} from ${from.join(' ')}`,
          end: (ok) => (ok ? resolve({ ok, bytes: 1, message: '' }) : reject(new Error('lost'))),
        })
      }),
  })
  return {
    ended,
    earlierBytes,
    start: (to: string[], request = 'r') =>
      runner.start({ request, entries: [fileEntry('x')], from: ['laptop'], to }),
    /** Ends the running calls, and returns them. */
    round: async (isOk = true): Promise<string[]> => {
      const running = calls.splice(0)
      for (const call of running) call.end(isOk)
      await turnOver()
      return running.map(({ text }) => text)
    },
  }
}

test('prefetch runner: the source sends one copy, and a failed node is passed over', async () => {
  const { start, round } = openRunner()
  start(['a', 'b', 'c', 'd', 'e'])
  assert.deepEqual(await round(), ['a from laptop'])
  assert.deepEqual(await round(false), ['b from a laptop', 'c from a laptop', 'd from a laptop'])
  assert.deepEqual(await round(), ['e from a laptop'])
  start(['a', 'b'])
  assert.deepEqual([await round(), await round()], [['b from laptop'], ['a from b laptop']])
})

test('prefetch runner: a node learns how much it has got for the same upload', async () => {
  const { start, round, earlierBytes } = openRunner()
  for (const [to, request] of [
    ['a', 'r'],
    ['a', 'r'],
    ['b', 'r'],
    ['a', 'other'],
    ['a', 'r'],
  ] as const) {
    start([to], request)
    await round()
  }
  assert.deepEqual(earlierBytes, [0, 1, 0, 0, 2])
})

test('prefetch runner: a node has few pulls at once and a bounded queue, without those of ended requests', async () => {
  const { start, round, ended } = openRunner()
  for (let at = 0; at < 1_000; at++) start(['a'], at === 10 ? 'cancelled' : 'r')
  ended.add('cancelled')
  let count = 0
  for (let calls = await round(); calls.length > 0; calls = await round()) {
    assert.ok(calls.length <= PULLS_PER_NODE_MAX)
    count += calls.length
  }
  assert.equal(count, PULLS_PER_NODE_MAX + WAITING_PER_NODE_MAX - 1)
})
