/** Sample trust data: CA keys, a member, and one signed statement of each kind. */
import { sha256 } from '../../../src/wire/core/digest.ts'
import { signCertificate, type Certificate } from '../../../src/wire/trust/certificate.ts'
import type { CallerProof } from '../../../src/wire/trust/proof.ts'
import { signCaStatement, type CaStatement } from '../../../src/wire/trust/trust-fact.ts'
import type { Signer } from '../../../src/wire/core/signature.ts'
import { signerOf } from '../samples.ts'

export const HOUR_MS = 3600_000
export const DAY_MS = 24 * HOUR_MS
export const NOW_MS = 1_700_000_000_000

/** The first CA key, whose id is also the mesh id. */
export const FIRST = signerOf('authority')
export const SECOND = signerOf('second authority')
export const MEMBER = signerOf('member')

export const CERTIFICATE: Certificate = {
  v: 1,
  mesh: FIRST.peerId,
  issuer: FIRST.peerId,
  holder: MEMBER.peerId,
  name: 'arm-1',
  roles: ['worker', 'store'],
  tags: ['arm-lab', 'release'],
  notBeforeWallMs: NOW_MS,
  notAfterWallMs: NOW_MS + 30 * DAY_MS,
}

const HEAD = { v: 1, mesh: FIRST.peerId, issuer: FIRST.peerId, atWallMs: NOW_MS } as const

export const SUCCESSION = {
  ...HEAD,
  type: 'succession',
  next: SECOND.peerId,
  untilWallMs: NOW_MS + 30 * DAY_MS,
} as const
export const REVOCATION = {
  ...HEAD,
  type: 'revocation',
  holder: MEMBER.peerId,
  name: 'arm-1',
  by: 'ann',
  reason: 'stolen',
  sinceWallMs: NOW_MS - DAY_MS,
} as const
export const POLICY = {
  ...HEAD,
  type: 'policy',
  builders: ['release'],
  agree: 2,
  openLogs: true,
} satisfies CaStatement

export const PROOF: CallerProof = {
  v: 1,
  holder: MEMBER.peerId,
  certificate: signCertificate(CERTIFICATE, FIRST),
  user: 'arm-1/local',
  subject: sha256('GET /api/jobs\n'),
  roles: ['client'],
  nonce: new Uint8Array([1, 2, 3, 4, 5, 6, 7, 8]),
  notAfterWallMs: NOW_MS + 5 * 60_000,
}

/** Signs the sample certificate with the given changes. */
export const certify = (
  change: Partial<Certificate> = {},
  authority: Signer = FIRST,
): Uint8Array<ArrayBuffer> =>
  signCertificate({ ...CERTIFICATE, issuer: authority.peerId, ...change }, authority)

/** Signs a statement with `authority` as its issuer. */
export const say = (fact: CaStatement, authority: Signer = FIRST): Uint8Array<ArrayBuffer> =>
  signCaStatement({ ...fact, issuer: authority.peerId }, authority)
