/**
 * Signed tickets with which a job's coordinator lets a user read the job's live log, since the worker knows no users. A
 * ticket covers one attempt for a few minutes. Once the log is a blob, knowing its digest is enough.
 */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import type { Clock } from '../../base/clock.ts'
import { AttemptId, PeerId, text } from '../../wire/core/names.ts'
import type { Signer } from '../../wire/core/signature.ts'
import {
  verifySignedObject,
  signObject,
  type SignedObjectFormat,
} from '../../wire/core/signed-object.ts'
import { CERTIFICATE_BYTES_MAX, CertificateBytes, WallMs } from '../../wire/trust/certificate.ts'
import { CLOCK_SKEW_MS_MAX } from '../../wire/trust/handshake.ts'
import { hasPermission } from '../../wire/trust/roles.ts'
import type { TrustState } from '../../wire/trust/trust-state.ts'
import type { PeerPermissions } from './peer-permissions.ts'

const TICKET_MS = 15 * 60_000

const LogTicket = z.object({
  v: z.literal(1),
  attempt: AttemptId,
  /** The member who reads the log, so that the worker can apply per-reader limits. */
  reader: text(256).optional(),
  issuer: PeerId,
  /** The issuer's certificate; null if it was admitted without one. */
  certificate: CertificateBytes.nullable(),
  notAfterWallMs: WallMs,
})
type LogTicket = z.infer<typeof LogTicket>

const KIND: SignedObjectFormat<LogTicket> = {
  what: 'the ticket for a log',
  context: 'mesh log ticket v1',
  schema: LogTicket,
  signerOf: ({ issuer }) => issuer,
  bytesMax: CERTIFICATE_BYTES_MAX + 512,
}

export interface LogTicketsDeps {
  readonly clock: Clock
  readonly signer: Signer
  readonly certificate: () => Uint8Array<ArrayBuffer> | undefined
  readonly trustState: TrustState | undefined
  readonly standingOf: (peerId: string) => PeerPermissions | undefined
}

export class LogTickets {
  readonly #deps: LogTicketsDeps

  constructor(deps: LogTicketsDeps) {
    this.#deps = deps
  }

  /** Issues a base64url ticket. The caller must have checked that the user may read the log. */
  mint(attempt: string, reader = ''): string {
    const { clock, signer, certificate } = this.#deps
    const ticket: LogTicket = {
      v: 1,
      attempt,
      reader,
      issuer: signer.peerId,
      certificate: certificate() ?? null,
      notAfterWallMs: clock.wallMs() + TICKET_MS,
    }
    return Buffer.from(signObject(KIND, ticket, signer)).toString('base64url')
  }

  /** Validates a ticket sent by the peer `from` and returns the reader. Throws MESH0603, MESH0210, certificate errors. */
  check(ticket: string, attempt: string, from: string): string {
    const said = verifySignedObject(KIND, Buffer.from(ticket, 'base64url'))
    const nowWallMs = this.#deps.clock.wallMs()
    if (said.attempt !== attempt || nowWallMs > said.notAfterWallMs + CLOCK_SKEW_MS_MAX)
      throw new MeshError('MESH0603', 'the ticket is for another log, or has expired')
    if (!hasPermission(this.#rolesOf(said, from, nowWallMs), 'lead'))
      throw new MeshError('MESH0603', `${said.issuer} coordinates no jobs`)
    return said.reader ?? ''
  }

  #rolesOf(
    { issuer, certificate }: LogTicket,
    from: string,
    nowWallMs: number,
  ): PeerPermissions['roles'] {
    const { trustState, signer, standingOf } = this.#deps
    if (trustState !== undefined && certificate !== null)
      return trustState.admit(certificate, issuer, nowWallMs).roles
    if (issuer === signer.peerId) return ['root']
    // A node outside any mesh knows only its direct peers, so it trusts the peer that forwarded the log access ticket.
    return standingOf(trustState === undefined ? from : issuer)?.roles ?? []
  }
}
