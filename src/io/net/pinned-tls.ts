/**
 * TLS with certificate pinning: the peer is identified only by the hash of its certificate. No CA is consulted, and the
 * certificate's fields are ignored.
 */
import { hash } from 'node:crypto'
import type { OnReadOpts } from 'node:net'
import { connect, type SecureContext, type TLSSocket } from 'node:tls'
import type { Digest } from '../../wire/core/digest.ts'

/** Begins a connection. Nothing may be sent before `certificateFault` has found nothing. */
export function connectPinned(options: {
  readonly host: string
  readonly port: number
  /** Has the certificate that this side shows. */
  readonly secureContext: SecureContext
  /** The session of an earlier connection in which the certificate was right. */
  readonly session?: Buffer | undefined
  readonly ALPNProtocols?: string[]
  readonly onread?: OnReadOpts
}): TLSSocket {
  const { session, ...rest } = options
  const socket = connect({
    ALPNProtocols: ['http/1.1'],
    ...rest,
    minVersion: 'TLSv1.3',
    // Authorities have no say here: see certificateFault.
    rejectUnauthorized: false,
    ...(session === undefined ? {} : { session }),
  })
  socket.setNoDelay(true)
  return socket
}

/** Says what is wrong with the certificate that a connected peer showed; undefined for the expected one. */
export function certificateFault(socket: TLSSocket, expected: Digest): string | undefined {
  const raw = socket.getPeerX509Certificate()?.raw
  const observed = raw === undefined ? 'none' : hash('sha256', raw)
  if (observed === expected) return undefined
  return `showed another certificate than its record says: expected sha256 ${expected}, observed ${observed}`
}
