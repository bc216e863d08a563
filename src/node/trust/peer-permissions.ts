/** The permissions of a peer or user, as this node sees them. */
import type { Certificate } from '../../wire/trust/certificate.ts'
import { ROLES, type Role } from '../../wire/trust/roles.ts'

export interface PeerPermissions {
  readonly roles: readonly Role[]
  readonly tags: readonly string[]
  /** Absent for a peer admitted without a certificate: a local process, or an allowed peer ID. */
  readonly certificate?: Certificate
}

/** Full permissions, for this user's local processes and for peers that the operator has allowed. */
export const FULL_PERMISSIONS: PeerPermissions = { roles: ROLES, tags: [] }

export const permissionsOfCertificate = (certificate: Certificate): PeerPermissions => ({
  roles: certificate.roles,
  tags: certificate.tags,
  certificate,
})
