/** An undici connector for TLS to a peer whose certificate has a known fingerprint. */
import { createSecureContext } from 'node:tls'
import type { buildConnector } from 'undici'
import type { Clock } from '../base/clock.ts'
import { fingerprintMismatch, connectByFingerprint } from '../io/net/fingerprint-tls.ts'
import type { Digest } from '../wire/core/digest.ts'
import { SOURCE_CONNECT_TIMEOUT_MS, SourceError } from './blob-source.ts'

/** Credentials for reading from a peer over TLS. */
export interface PeerTlsCredentials {
  /** sha256 of the peer's expected certificate, in DER. */
  readonly certificate: Digest
  /** This node's client key and certificate, as PEM. The bearer token is bound to this certificate. */
  readonly own: { readonly key: string; readonly certificate: string }
  /** Returns a bearer token other than `refused`, which the peer has just rejected. */
  readonly token: (options: {
    readonly refused?: string
    readonly signal: AbortSignal
  }) => Promise<string>
}

/** Creates a connector that sends nothing until the certificate is verified, and resumes only verified sessions. */
export function fingerprintConnector(
  deps: { readonly clock: Clock },
  { certificate, own }: Pick<PeerTlsCredentials, 'certificate' | 'own'>,
): buildConnector.connector {
  const secureContext = createSecureContext({ key: own.key, cert: own.certificate })
  let session: Buffer | undefined
  return ({ hostname, port }, callback) => {
    const socket = connectByFingerprint({
      host: hostname.replace(/^\[|\]$/g, ''),
      port: Number(port || 443),
      secureContext,
      session,
    })
    socket.setKeepAlive(true)
    const end = (error: Error): void => {
      timer.cancel()
      socket.off('error', end)
      socket.on('error', () => undefined) // ignore further errors
      socket.destroy()
      callback(error, null)
    }
    const timer = deps.clock.setTimer(SOURCE_CONNECT_TIMEOUT_MS, () =>
      end(
        new SourceError(
          'stalled',
          `made no connection within ${SOURCE_CONNECT_TIMEOUT_MS / 1000} s`,
        ),
      ),
    )
    socket.once('error', end)
    socket.once('secureConnect', () => {
      socket.off('error', end)
      // A resumed session presents no certificate; its original handshake was verified.
      const fault = socket.isSessionReused() ? undefined : fingerprintMismatch(socket, certificate)
      if (fault !== undefined) {
        end(new SourceError('failed', fault))
        return
      }
      timer.cancel()
      socket.on('session', (ticket) => {
        session = ticket
      })
      callback(null, socket)
    })
  }
}
