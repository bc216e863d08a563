/** Tests of admitting peers that have no certificate. */
import assert from 'node:assert/strict'
import { writeFile } from 'node:fs/promises'
import { connect, createServer } from 'node:net'
import { once } from 'node:events'
import { join } from 'node:path'
import { test } from 'node:test'
import type { Config } from '../../../src/node/config/config.ts'
import { admitsWithoutCertificate } from '../../../src/node/trust/admission.ts'
import { isSameUser } from '../../../src/node/trust/same-user.ts'
import { temporaryDirectory } from '../../store/support.ts'
import { signerOf } from '../../wire/samples.ts'

const { peerId } = signerOf('peer')
const OTHER = signerOf('other').peerId
const UID = process.getuid?.() ?? 0
/** An address on another machine. */
const AWAY = '/ip4/10.0.0.9/tcp/40000'

const isIn = (
  config: Partial<Pick<Config, 'allow' | 'parents'>>,
  options: { readonly hasJoined?: boolean; readonly address?: string } = {},
) =>
  admitsWithoutCertificate(
    { allow: 'loopback', parents: [], ...config },
    { peerId, address: options.address ?? AWAY },
    { hasJoined: options.hasJoined ?? false, uid: UID },
  )

test('admission: admits listed peers, or all peers if allow is any', async () => {
  assert(await isIn({ allow: 'any' }))
  assert(await isIn({ allow: [OTHER, peerId] }))
  assert(!(await isIn({ allow: [OTHER] })))
  assert(!(await isIn({ allow: [] })))
  assert(!(await isIn({ allow: 'loopback' })))
})

test('admission: a node that has not joined admits the peer id in its parent address', async () => {
  const parents = [`/ip4/10.0.0.7/tcp/7421/p2p/${peerId}`]
  assert(await isIn({ parents }))
  assert(!(await isIn({ parents: [`/ip4/10.0.0.7/tcp/7421/p2p/${OTHER}`] })))
  assert(!(await isIn({ parents: ['/ip4/10.0.0.7/tcp/7421'] })))
  assert(!(await isIn({ parents }, { hasJoined: true })), 'a member asks for a certificate')
})

test('same-user: recognizes a local connection from a process of the same user', async (t) => {
  const server = createServer().listen(0, '127.0.0.1')
  t.after(() => server.close())
  await once(server, 'listening')
  const address = server.address()
  assert(typeof address === 'object' && address !== null)
  const socket = connect(address.port, '127.0.0.1')
  t.after(() => socket.destroy())
  await once(socket, 'connect')
  const multiaddr = `/ip4/127.0.0.1/tcp/${socket.localPort}/p2p/${peerId}`
  assert(await isSameUser(multiaddr, { uid: UID }))
  assert(await isIn({}, { address: multiaddr }))
})

const LINE = (port: string, uid: number): string =>
  `   0: 0100007F:${port} 0100007F:1D0D 01 00000000:00000000 00:00000000 00000000  ${uid}        0 12345 1 0000000000000000 20 4 0 10 -1\n`

test('same-user: a loopback connection is accepted only if its client socket belongs to the same uid or to root', async () => {
  using directory = temporaryDirectory()
  const table = join(directory.path, 'tcp')
  const isOwn = async (text: string, address = '/ip4/127.0.0.1/tcp/40000'): Promise<boolean> => {
    await writeFile(table, `  sl  local_address …\n${text}`)
    return isSameUser(address, { uid: 1000, tables: [table, join(directory.path, 'missing')] })
  }
  assert(await isOwn(LINE('9C40', 1000)))
  assert(await isOwn(LINE('9C40', 0)), 'root may do everything anyway')
  assert(!(await isOwn(LINE('9C40', 1001))))
  assert(!(await isOwn(LINE('9C41', 1000))), 'another port')
  assert(!(await isOwn('')), 'nobody has it')
  // Two processes may bind the same port on different addresses.
  assert(!(await isOwn(LINE('9C40', 1000) + LINE('9C40', 1001))))
  assert(!(await isOwn(LINE('9C40', 1000), AWAY)))
  assert(!(await isOwn(LINE('9C40', 1000), '/dns4/localhost')))
})
