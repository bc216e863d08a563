/** Ports for servers that cannot pick one themselves, or that restart on the same one. */
import { randomInt } from 'node:crypto'
import { once } from 'node:events'
import { createServer, type ListenOptions, type Server } from 'node:net'
import { hasCode } from '../src/base/errors.ts'

/** These are below Linux's ephemeral range, so the kernel gives none to a connection or to a listener on port 0. */
const PORTS = { first: 20_000, count: 12_000 }

/**
 * Returns an unused port of 127.0.0.1, which no other caller on this machine gets until this process exits. The
 * reservation is an abstract Unix socket: binding one is atomic, and the kernel releases it even after a crash.
 */
export async function freePort({ first, count } = PORTS): Promise<number> {
  const offset = randomInt(count)
  for (let step = 0; step < count; step++) {
    const port = first + ((offset + step) % count)
    const reservation = await listen({ path: `\0mesh-test-port-${port}` })
    if (reservation === undefined) continue
    reservation.unref()
    const probe = await listen({ host: '127.0.0.1', port })
    if (probe === undefined) continue
    await once(probe.close(), 'close')
    return port
  }
  throw new Error(`all ${count} ports from ${first} on are reserved or in use`)
}

/** Returns undefined if the address is in use. */
async function listen(address: ListenOptions): Promise<Server | undefined> {
  const server = createServer((socket) => socket.destroy()).listen(address)
  try {
    await once(server, 'listening')
    return server
  } catch (error) {
    if (hasCode(error, 'EADDRINUSE')) return undefined
    throw error
  }
}
