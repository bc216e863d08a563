/** Probes a node's address without joining its mesh. */
import { connect } from 'node:net'
import type { Logger } from 'pino'
import { deadline, type Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import type { Handshake, HandshakeResponse } from '../../wire/trust/handshake.ts'
import { WORK_PROTOCOL } from '../../wire/work/work-messages.ts'
import { openLibp2pHost } from './libp2p-host.ts'

/** TCP connect timeout, needed because a powered-off machine never responds. */
const CONNECT_MS = 1_000

/** Whether the multiaddr accepts a TCP connection. */
export function isListening(address: string): Promise<boolean> {
  const [, , host, , port] = address.split('/')
  if (host === undefined || port === undefined) return Promise.resolve(false)
  return new Promise((resolve) => {
    const socket = connect({ host, port: Number(port), timeout: CONNECT_MS })
    const end = (is: boolean) => (): void => {
      socket.destroy()
      resolve(is)
    }
    socket.once('connect', end(true)).once('timeout', end(false)).once('error', end(false))
  })
}

/**
 * Performs a handshake on a temporary connection. Returns the remote peer ID, and its response if `greet` returns a
 * handshake for that ID.
 */
export async function probeHandshake(
  { clock, log }: { readonly clock: Clock; readonly log: Logger },
  address: string,
  {
    seed,
    limitMs,
    greet,
  }: {
    readonly seed: Uint8Array
    readonly limitMs: number
    readonly greet?: (peerId: string) => Handshake | undefined
  },
): Promise<{ peerId?: string; answer?: HandshakeResponse }> {
  const found: { peerId?: string; answer?: HandshakeResponse } = {}
  const hangUp = (): never => {
    throw new MeshError('MESH0108', 'this was only a probe')
  }
  await using host = await openLibp2pHost(
    { clock, log: log.child({}, { level: 'error' }) },
    {
      privateKeySeed: seed,
      listen: [],
      connectionsMax: 1,
      handshakeHandler: {
        greet({ peerId }) {
          found.peerId = peerId
          return greet?.(peerId) ?? hangUp()
        },
        heard(answer) {
          found.answer = answer
          hangUp()
        },
        answer: async () => ({ type: 'refused', code: 'MESH0123', message: '', hints: [] }),
      },
    },
  )
  using limit = deadline(clock, limitMs, () => new MeshError('MESH0120', `${address}: no answer`))
  const options = { frameBytesMax: 1024, signal: limit.signal }
  await host.open({ addresses: [address] }, WORK_PROTOCOL, options).catch(() => undefined)
  return found
}
