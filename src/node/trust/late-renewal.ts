/** Decides which members may renew a certificate that has expired. Pure. ADR 57 has the threat model. */
import { formatTimeLimit } from '../../base/units.ts'
import type { StoredMember } from '../../wire/api/members.ts'
import { ephemeralMsOf, readCertificate } from '../../wire/trust/certificate.ts'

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

/** Returns the records that a root of 0.4 or earlier wrote, completed with `lateRenewal`. */
export function upgradedMembers(
  members: Iterable<StoredMember>,
  { nowWallMs, restoredAtWallMs }: RootState,
): StoredMember[] {
  const older = [...members]
    .filter(({ lateRenewal }) => lateRenewal === undefined)
    .map((member) => ({
      member,
      issuedAtWallMs: readCertificate(member.certificate).notBeforeWallMs,
    }))
  // A root that boots with its clock in the past must not take expired certificates for valid ones.
  const latestWallMs = older.reduce((ms, one) => Math.max(ms, one.issuedAtWallMs), nowWallMs)
  return older.map(({ member, issuedAtWallMs }) =>
    member.notAfterWallMs < latestWallMs
      ? { ...member, lateRenewal: 'expired-before-upgrade' }
      : { ...member, lateRenewal: issuedAtWallMs > restoredAtWallMs ? restoredAtWallMs : 0 },
  )
}
