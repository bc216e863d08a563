/** Rate limits for unauthenticated connections. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import {
  HandshakeLimiter,
  PENDING_HANDSHAKES_MAX,
} from '../../../src/node/links/handshake-limiter.ts'

const nobody = (): void => assert.fail('somebody had to go')

/** Tries `count` connections and returns the admitted ones. */
function come(
  handshakeLimiter: HandshakeLimiter<object>,
  from: { readonly address: string; readonly count: number; readonly nowMs: number },
): object[] {
  const connections = Array.from({ length: from.count }, () => ({}))
  return connections.filter((connection) => {
    const isAdmitted = handshakeLimiter.admit(connection, from.address, from.nowMs, nobody)
    if (isAdmitted) handshakeLimiter.left(connection)
    return isAdmitted
  })
}

test('handshake-limiter: unauthenticated connections are rate-limited per address', () => {
  const handshakeLimiter = new HandshakeLimiter()
  assert.equal(come(handshakeLimiter, { address: '192.0.2.1', count: 2_000, nowMs: 0 }).length, 200)
  assert.equal(
    come(handshakeLimiter, { address: '192.0.2.1', count: 2_000, nowMs: 5_000 }).length,
    50,
  )
  assert.equal(come(handshakeLimiter, { address: '192.0.2.2', count: 1, nowMs: 5_000 }).length, 1)
})

test('handshake-limiter: 500 members behind one address can reconnect repeatedly without being limited', () => {
  const handshakeLimiter = new HandshakeLimiter()
  for (let round = 0; round < 10; round++)
    for (let node = 0; node < 500; node++) {
      const connection = {}
      assert(
        handshakeLimiter.admit(connection, '192.0.2.1', round, nobody),
        `node ${node}, ${round}`,
      )
      handshakeLimiter.welcomed(connection, `peer ${node}`, round)
    }
})

test('handshake-limiter: a member that reconnects in a loop is rate-limited too', () => {
  const handshakeLimiter = new HandshakeLimiter()
  let count = 0
  for (
    let connection = {};
    handshakeLimiter.admit(connection, '192.0.2.1', 0, nobody);
    connection = {}
  ) {
    handshakeLimiter.welcomed(connection, 'mallory', 0)
    count += 1
  }
  assert.equal(count, 216)
})

test('handshake-limiter: at the limit, only a connection that has been silent for 2 s is evicted', () => {
  const handshakeLimiter = new HandshakeLimiter<{ readonly at: number }>()
  for (let at = 0; at < PENDING_HANDSHAKES_MAX; at++)
    assert(handshakeLimiter.admit({ at }, `192.0.2.${at}`, at === 0 ? 0 : 1_000, nobody))
  assert(!handshakeLimiter.admit({ at: -1 }, '198.51.100.1', 1_999, nobody))
  const gone: number[] = []
  const drop = ({ at }: { readonly at: number }): void => void gone.push(at)
  assert(handshakeLimiter.admit({ at: -2 }, '198.51.100.1', 2_000, drop))
  assert(!handshakeLimiter.admit({ at: -3 }, '198.51.100.1', 2_001, drop))
  assert.deepEqual(gone, [0])
})
