/** A peer that disconnects at any stage of any protocol affects only its own requests. */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { connect, type NetConnectOpts, type Socket } from 'node:net'
import { test } from 'node:test'
import { connect as connectTls } from 'node:tls'
import { freePort, openMesh, tcp } from './meshes.ts'

const head = (line: string, ...headers: readonly string[]): string =>
  [`${line} HTTP/1.1`, 'host: localhost', ...headers, '', ''].join('\r\n')
const BYTES = ['content-type: application/octet-stream', 'content-length: 100000']
const HEX = 'ab'.repeat(32)

const HTTP = [
  'GET /hea',
  head('GET /metrics'),
  head('GET /app.js'),
  head('GET /api/status').repeat(20),
  head('GET /api/live?watch=/api/status'),
  head('GET /api/requests/r-none/events'),
  head(`GET /cas/${HEX}`),
  head('GET /', 'connection: upgrade', 'upgrade: websocket'),
  head('CONNECT localhost:1'),
  `${head(`PUT /cas/${HEX}`, ...BYTES)}a part`,
  `${head('POST /api/nix/serve', ...BYTES)}\xEB\x9D\x0C\x39\0\0\0\0`,
  `${head('PUT /nix/nar/a.nar.xz', ...BYTES)}a part`,
  `${head('POST /api/blobs/missing', 'content-type: application/json', 'content-length: 99')}[`,
]
/** The preface and an empty SETTINGS frame; then HEADERS of a POST to `/` whose body never comes. */
const PREFACE = 'PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0'
const HTTP2 = [PREFACE, `${PREFACE}\0\0\x06\x01\x04\0\0\0\x01\x83\x86\x84\x01\x01a`]
const TLS = ['\x16\x03\x01\x02\x00\x01']
const LIBP2P = ['\x13/multistream/1.0.0\n\x07/noise\n\0\x20']

/** Writes `text`, waits for `meanwhile` if given, then resets the connection. */
async function breakOff(
  raw: Socket,
  socket: Socket,
  text: string,
  meanwhile?: () => Promise<unknown>,
): Promise<void> {
  for (const one of [raw, socket]) one.on('error', () => undefined)
  await new Promise((resolve) => socket.write(text, 'latin1', resolve))
  await meanwhile?.()
  // A unix socket has no reset, but closing it with unread bytes has that effect.
  if (raw.remotePort === undefined) raw.destroy()
  else raw.resetAndDestroy()
}

test('broken peers: the node survives connection resets on each listener', async (t) => {
  await using mesh = await openMesh(t)
  const port = await freePort()
  const node = await mesh.start({
    name: 'one',
    role: 'root,store',
    listen: tcp(port),
    isProcess: true,
  })
  const desk = mesh.desk(node)
  const http = { host: '127.0.0.1', port: Number(new URL(node.file.http).port) }
  const listeners: readonly (readonly [NetConnectOpts, readonly string[], 'tls'?])[] = [
    [http, [...HTTP2, ...TLS, ...HTTP]],
    [http, HTTP, 'tls'],
    [{ path: node.file.socket }, HTTP],
    [{ host: '127.0.0.1', port }, LIBP2P],
  ]
  // Reset first while the handler modules are still loading, then in the middle of responses.
  for (const meanwhile of [undefined, () => desk.untilReady('one')])
    for (const [address, texts, tls] of listeners)
      for (const text of texts) {
        // Node cannot reset a socket that it has begun to shut down.
        const raw = connect({ ...address, allowHalfOpen: true })
        await once(raw, 'connect')
        const socket =
          tls === undefined ? raw : connectTls({ socket: raw, rejectUnauthorized: false })
        if (tls !== undefined) await once(socket, 'secureConnect')
        await breakOff(raw, socket, text, meanwhile)
      }
  assert.equal((await desk.mesh('status')).code, 0)
  assert.doesNotMatch(readFileSync(`${node.directory}.log`, 'utf8'), /"level":"fatal"/)
})
