/** The state of a join token, and the error for an unusable token. */
import { MeshError } from '../../base/errors.ts'
import { formatDuration } from '../../base/units.ts'
import type { StoredMember, StoredToken, TokenView } from '../../wire/api/members.ts'
import { ephemeralMsOf } from '../../wire/trust/reserved-tags.ts'

/** How long a key that the root does not list, such as that of a standby root, may retry after a lost response. */
const JOIN_RETRY_MS = 24 * 3600_000

export function joinTokenStateOf(
  { revokedBy, notAfterWallMs, useCount, usesMax }: StoredToken,
  nowWallMs: number,
): TokenView['state'] {
  if (revokedBy !== undefined) return 'revoked'
  if (nowWallMs > notAfterWallMs) return 'expired'
  return useCount >= usesMax ? 'used' : 'usable'
}

interface JoinAttempt {
  readonly token: StoredToken
  readonly holder: string
  /** Whether the key is derived from the token, as for MESH_TOKEN. Such a member joins for each command. */
  readonly isStateless: boolean
  readonly before: StoredMember | undefined
  /** Until when that member can come back with its key alone. */
  readonly returnWallMs: number | undefined
}

/** Returns whether a join repeats an earlier one, and so needs no use of the token. It gains nothing over a renewal. */
export function isRepeatedJoin(
  { token, holder, isStateless, before, returnWallMs = 0 }: JoinAttempt,
  nowWallMs: number,
): boolean {
  const use = token.uses.find((one) => one.holder === holder)
  // The root removes an ephemeral member between two tasks.
  if (isStateless && use !== undefined && ephemeralMsOf(token.tags) !== undefined) return true
  if (before === undefined) return use !== undefined && nowWallMs - use.atWallMs <= JOIN_RETRY_MS
  const isByThis = before.token === undefined ? use !== undefined : before.token === token.id
  return isByThis && nowWallMs <= returnWallMs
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
