/** Decides which members may renew a certificate that has expired. ADR 57 has the threat model. */
import { hasCode, messageOf } from '../../base/errors.ts'
import { formatTimeLimit } from '../../base/units.ts'
import { ForgetNodeRequest } from '../../wire/api/api.ts'
import type { StoredMember } from '../../wire/api/members.ts'
import { readCertificate } from '../../wire/trust/certificate.ts'
import { ephemeralMsOf } from '../../wire/trust/reserved-tags.ts'
import { AUDIT_ENTRIES_MAX, type AuditEntry } from '../../wire/trust/audit-entries.ts'
import type { TrustState } from '../../wire/trust/trust-state.ts'
import type { AuditLog } from './audit-log.ts'

/** The `lateRenewal` of a member that has not proved its key. It is the time of no restore. */
export const NOT_SEEN = 1

interface RootState {
  readonly nowWallMs: number
  /** When the root's state was last restored, or 0. */
  readonly restoredAtWallMs: number
}

/** Returns why the member may not renew, or undefined if it may. The caller checks for a revocation. */
export function lateRenewalObstacle(
  { tags, lateRenewal, notAfterWallMs }: StoredMember,
  { nowWallMs, restoredAtWallMs, graceMs }: RootState & { readonly graceMs: number },
): string | undefined {
  if (graceMs === 0) return 'trust.renewal-grace is none at the root'
  if (ephemeralMsOf(tags) !== undefined) return 'the member is ephemeral'
  if (lateRenewal === 'forgotten') return 'an operator ran mesh nodes forget for the member'
  if (typeof lateRenewal !== 'number') return 'it expired before the root was upgraded'
  // The member may have been revoked or forgotten in the time that the restore has lost.
  if (lateRenewal !== restoredAtWallMs)
    return 'the member has not connected since the root was restored'
  if (nowWallMs - notAfterWallMs > graceMs)
    return `trust.renewal-grace is ${formatTimeLimit(graceMs)} at the root`
  return undefined
}

export interface MemberReturn {
  /** May be in the past. */
  readonly untilWallMs: number
  /** Why the certificate is not renewed after its expiry. */
  readonly obstacle: string | undefined
}

export function memberReturnOf(
  member: StoredMember,
  now: RootState & { readonly graceMs: number },
  trustState: Pick<TrustState, 'authority' | 'endOf' | 'verifyExpired'>,
): MemberReturn {
  const certificate = readCertificate(member.certificate)
  let obstacle = lateRenewalObstacle(member, now)
  try {
    if (certificate.issuer !== trustState.authority)
      trustState.verifyExpired(member.certificate, member.holder)
  } catch (error) {
    if (!hasCode(error, 'MESH0112', 'MESH0113', 'MESH0114', 'MESH0210')) throw error
    obstacle = messageOf(error)
  }
  const untilWallMs =
    obstacle === undefined ? member.notAfterWallMs + now.graceMs : trustState.endOf(certificate)
  return { untilWallMs, obstacle }
}

/**
 * Returns the records that a root of 0.4 or earlier wrote, completed with `lateRenewal`. Only the audit log of such a
 * root says which members were forgotten.
 */
export async function upgradedMembers(
  members: Iterable<StoredMember>,
  { nowWallMs, restoredAtWallMs }: RootState,
  audit: Pick<AuditLog, 'read'>,
): Promise<StoredMember[]> {
  const older = [...members]
    .filter(({ lateRenewal }) => lateRenewal === undefined)
    .map((member) => ({
      member,
      issuedAtWallMs: readCertificate(member.certificate).notBeforeWallMs,
    }))
  if (older.length === 0) return []
  // A root that boots with its clock in the past must not take expired certificates for valid ones.
  const latestWallMs = older.reduce((ms, one) => Math.max(ms, one.issuedAtWallMs), nowWallMs)
  const sinceWallMs = older.reduce((ms, one) => Math.min(ms, one.issuedAtWallMs), nowWallMs)
  const entries = await audit.read({ sinceWallMs, limit: AUDIT_ENTRIES_MAX }, 'forget')
  const forgottenAt = new Map(
    entries.toReversed().map((one) => [targetOf(one), Date.parse(one.at)]),
  )
  return older.map(({ member, issuedAtWallMs }) => {
    if ([member.name, member.holder].some((id) => (forgottenAt.get(id) ?? 0) > issuedAtWallMs))
      return { ...member, lateRenewal: 'forgotten' }
    return member.notAfterWallMs < latestWallMs
      ? { ...member, lateRenewal: 'expired-before-upgrade' }
      : { ...member, lateRenewal: issuedAtWallMs > restoredAtWallMs ? restoredAtWallMs : 0 }
  })
}

/** Returns the name or peer id that `mesh nodes forget` was given; undefined if it was denied or the note is cut off. */
function targetOf({ note, denied }: AuditEntry): string | undefined {
  try {
    return denied === undefined ? ForgetNodeRequest.parse(JSON.parse(note)).name : undefined
  } catch {
    return undefined
  }
}
