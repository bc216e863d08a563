/** Tests of finding the user at the other end of a local connection. */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { connect, createServer, type Socket } from 'node:net'
import { test } from 'node:test'
import { findPeerSocket, isOwnUser } from '../../../src/node/trust/local-peer.ts'

async function openPair() {
  const stack = new DisposableStack()
  const server = createServer({ allowHalfOpen: true }).listen(0, '127.0.0.1')
  stack.defer(() => server.close())
  await once(server, 'listening')
  const address = server.address()
  assert(typeof address === 'object' && address !== null)
  const client = connect(address.port, '127.0.0.1')
  const accepted = await new Promise<Socket>((resolve) => server.once('connection', resolve))
  stack.defer(() => client.destroy())
  stack.defer(() => accepted.destroy())
  return { client, accepted, [Symbol.dispose]: () => stack.dispose() }
}

test('local peer: a process of this user is recognized from both ends', async () => {
  using pair = await openPair()
  assert.equal(await isOwnUser(pair.accepted), true)
  assert.equal(await isOwnUser(pair.client), true)
})

test('local peer: a closed socket, which the kernel lists for root, belongs to nobody', async () => {
  using pair = await openPair()
  const { remoteAddress, remotePort, localAddress = '', localPort = 0 } = pair.accepted
  pair.client.destroy()
  await once(pair.accepted.resume(), 'end')
  assert.equal(await isOwnUser({ remoteAddress, remotePort, localAddress, localPort }), false)
})

const row = (from: string, to: string, uid: number): string =>
  `   0: ${from} ${to} 01 00000000:00000000 00:00000000 00000000 ${String(uid).padStart(5)}        0 12345 1 0000000000000000 20 4 0 10 -1\n`

test('local peer: a row counts only if both addresses and both ports match', () => {
  const uidIn = (table: string, address = '127.0.0.1'): number | undefined =>
    findPeerSocket(table, {
      remoteAddress: address,
      remotePort: 40_000,
      localAddress: address,
      localPort: 7420,
    })?.uid
  const own = row('0100007F:9C40', '0100007F:1CFC', 1000)
  assert.equal(uidIn(own), 1000)
  assert.equal(uidIn(own, '::ffff:127.0.0.1'), 1000)
  assert.equal(uidIn(row('0200007F:9C40', '0100007F:1CFC', 0) + own), 1000)
  assert.equal(uidIn(row('0100007F:9C40', '0100007F:1CFD', 1000)), undefined)
  assert.equal(uidIn(row('0100007F:1CFC', '0100007F:9C40', 1000)), undefined)
  const mapped = '0000000000000000FFFF00000100007F'
  assert.equal(uidIn(row(`${mapped}:9C40`, `${mapped}:1CFC`, 889_192_448)), 889_192_448)
  const loopback = '00000000000000000000000001000000'
  assert.equal(uidIn(row(`${loopback}:9C40`, `${loopback}:1CFC`, 7), '::1'), 7)
})
