/**
 * Authentication for blob transfers over HTTP: the node's certificate, signed record and token, the verified records of
 * its peers, and access control for its own blobs.
 */
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import type { Random } from '../../base/random.ts'
import { openHttpSource, type HttpSource } from '../../store/http-source.ts'
import type { PeerTlsCredentials } from '../../store/fingerprint-connector.ts'
import type { TokenHolder } from '../../wire/trust/access-token.ts'
import type { UnsignedPeerRecord, PeerRecord } from '../../wire/trust/peer-record.ts'
import type { Signer } from '../../wire/core/signature.ts'
import { identityDirectory } from '../process/identity.ts'
import { loopbackId } from '../process/loopback-id.ts'
import { BlobAccessGate } from './gate.ts'
import { openPeerRecordSigner } from './peer-record-signer.ts'
import { PeerRegistry } from './peer-registry.ts'
import { openTlsIdentity, type TlsIdentity } from './tls-identity.ts'
import { AccessTokenSource } from './tokens.ts'

export interface DataPlane {
  readonly tls: TlsIdentity
  readonly tokens: AccessTokenSource
  readonly gate: BlobAccessGate
  sign(facts: Omit<UnsignedPeerRecord, 'peerId' | 'tls' | 'loopback'>): PeerRecord
  /** Returns the peer's record with only the addresses usable from here, or undefined if no signed record is known. */
  find(record: PeerRecord): PeerRecord | undefined
  /** Opens an HTTP source at `url` for a peer returned by `find`. The caller must dispose of the source. */
  openHttp(peer: PeerRecord, url: string): HttpSource
}

export async function openDataPlane(
  deps: {
    readonly clock: Clock
    readonly random: Random
    readonly log: Logger
    readonly signer: Signer
    /** Requests an access token from the coordinator. */
    readonly ask: (self: TokenHolder, signal: AbortSignal) => Promise<string>
    readonly isRevoked: (peerId: string) => boolean
  },
  options: { readonly dataDirectory: string; readonly isOpen: boolean },
): Promise<DataPlane> {
  const { clock, random, log, signer, ask, isRevoked } = deps
  const { peerId } = signer
  const directory = identityDirectory(options.dataDirectory)
  const [tls, signRecord, loopback] = await Promise.all([
    openTlsIdentity({ clock, random }, { directory, peerId }),
    openPeerRecordSigner({ clock, signer }, { directory }),
    loopbackId(),
  ])
  const tokens = new AccessTokenSource(
    { clock, log, ask },
    { holder: peerId, certificate: tls.digest },
  )
  const peerRegistry = new PeerRegistry({ clock, log }, { loopback })
  return {
    tls,
    tokens,
    gate: new BlobAccessGate({ clock, tokens, isRevoked }, { isOpen: options.isOpen, peerId }),
    sign: (facts) => signRecord({ ...facts, peerId, tls: tls.digest, loopback }),
    find: (record) => peerRegistry.find(record),
    openHttp({ name, tls: certificate }, url) {
      const token: PeerTlsCredentials['token'] = (how) => tokens.current(how)
      const access =
        certificate === undefined || !url.startsWith('https:')
          ? {}
          : { access: { certificate, own: tls, token } }
      return openHttpSource({ clock }, { url, kind: 'peer', name: `${name} (${url})`, ...access })
    },
  }
}
