/** The state of a join token, and the error for an unusable token. */
import { MeshError } from '../../base/errors.ts'
import { formatDuration } from '../../base/units.ts'
import type { StoredToken, TokenView } from '../../wire/api/members.ts'

export function joinTokenStateOf(
  { revokedBy, notAfterWallMs, useCount, usesMax }: StoredToken,
  nowWallMs: number,
): TokenView['state'] {
  if (revokedBy !== undefined) return 'revoked'
  if (nowWallMs > notAfterWallMs) return 'expired'
  return useCount >= usesMax ? 'used' : 'usable'
}

/** Returns a MESH0111 error that says why the token cannot be used. */
export function unusableTokenError(token: StoredToken, nowWallMs: number): MeshError {
  const { uses, usesMax, revokedBy, atWallMs, notAfterWallMs } = token
  const [latest] = uses
  const why = {
    revoked: `was revoked by ${revokedBy}`,
    expired: `expired ${formatDuration(nowWallMs - notAfterWallMs)} ago (made ${minuteOf(atWallMs)}, for ${formatDuration(notAfterWallMs - atWallMs)})`,
    used: `was used by "${latest?.name}" on ${minuteOf(latest?.atWallMs ?? 0)} (${usesMax === 1 ? 'single use' : `good for ${usesMax} uses`})`,
    usable: 'is usable',
  }[joinTokenStateOf(token, nowWallMs)]
  return new MeshError('MESH0111', `this join token ${why}`, {
    hints: ['ask for a new one: mesh token create'],
  })
}

const minuteOf = (wallMs: number): string =>
  `${new Date(wallMs).toISOString().slice(0, 16).replace('T', ' ')} UTC`
