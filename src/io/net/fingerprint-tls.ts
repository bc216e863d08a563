/**
 * TLS that identifies the peer only by its fingerprint, the hash of its certificate. No CA is consulted, and the
 * certificate's fields are ignored.
 */
import { hash } from 'node:crypto'
import type { OnReadOpts } from 'node:net'
import { connect, type SecureContext, type TLSSocket } from 'node:tls'
import type { Digest } from '../../wire/core/digest.ts'

/** Opens a connection. The caller must check `fingerprintMismatch` before sending anything. */
export function connectByFingerprint(options: {
  readonly host: string
  readonly port: number
  readonly secureContext: SecureContext
  /** A TLS session to resume, from an earlier verified connection. */
  readonly session?: Buffer | undefined
  readonly ALPNProtocols?: string[]
  readonly onread?: OnReadOpts
}): TLSSocket {
  const { session, ...rest } = options
  const socket = connect({
    ALPNProtocols: ['http/1.1'],
    ...rest,
    minVersion: 'TLSv1.3',
    // The certificate is checked by `fingerprintMismatch`, not against CAs.
    rejectUnauthorized: false,
    ...(session === undefined ? {} : { session }),
  })
  socket.setNoDelay(true)
  return socket
}

/** Returns an error message unless the peer presented the expected certificate. */
export function fingerprintMismatch(socket: TLSSocket, expected: Digest): string | undefined {
  const raw = socket.getPeerX509Certificate()?.raw
  const observed = raw === undefined ? 'none' : hash('sha256', raw)
  if (observed === expected) return undefined
  return `showed another certificate than its record says: expected sha256 ${expected}, observed ${observed}`
}
