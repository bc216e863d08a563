/**
 * TLS with certificate pinning: the peer is identified only by the hash of its certificate. No CA is consulted, and the
 * certificate's fields are ignored.
 */
import type { OnReadOpts } from 'node:net'
import { connect, type SecureContext, type TLSSocket } from 'node:tls'
import { sha256, type Digest } from '../../wire/digest.ts'

/** Begins a connection. Nothing may be sent before `certificateFault` has found nothing. */
export function connectPinned(options: {
  readonly host: string
  readonly port: number
  /** Has the certificate that this side shows. */
  readonly secureContext: SecureContext
  /** The session of an earlier connection in which the certificate was right. */
  readonly session?: Buffer | undefined
  readonly onread?: OnReadOpts
}): TLSSocket {
  const { session, ...rest } = options
  const socket = connect({
    ...rest,
    minVersion: 'TLSv1.3',
    ALPNProtocols: ['http/1.1'],
    // Authorities have no say here: see certificateFault.
    rejectUnauthorized: false,
    ...(session === undefined ? {} : { session }),
  })
  socket.setNoDelay(true)
  return socket
}

/** Says what is wrong with the certificate that a connected peer showed; undefined for the expected one. */
export function certificateFault(socket: TLSSocket, expected: Digest): string | undefined {
  // A session goes on from a handshake in which the certificate was right, and shows none again.
  if (socket.isSessionReused()) return undefined
  const observed = socket.getPeerX509Certificate()?.raw
  if (observed !== undefined && sha256(observed) === expected) return undefined
  return `showed another certificate than its record says: expected sha256 ${expected}, observed ${observed === undefined ? 'none' : sha256(observed)}`
}
