/** Ownership checks, and the error for a principal that lacks a role. */
import { MeshError } from '../../base/errors.ts'
import { OPERATIONS, type OperationName } from '../../wire/trust/roles.ts'
import type { Principal } from './caller-authenticator.ts'

/** Returns whether `user` is the principal or a user on its node: `ann/local` belongs to `ann`. */
export const belongsToPrincipal = (user: string, principal: Pick<Principal, 'user'>): boolean =>
  user === principal.user || user.startsWith(`${principal.user}/`)

export type Submitter = Pick<Principal, 'user' | 'holder'>

/** Like `belongsToPrincipal`, but also compares keys, in case the name was reused. Requests in old journals have no key. */
export const isSubmitter = ({ user, holder }: Submitter, principal: Submitter): boolean =>
  belongsToPrincipal(user, principal) && (holder === undefined || holder === principal.holder)

/** Hint for workstation users, who can limit their own machine without an operator. */
const OWN_MACHINE =
  'for your own machine: worker.policy in its configuration, then mesh-node reload'

export const OPEN_LOGS_HINT =
  "an operator can open each member's logs and outputs to all clients: trust.open-logs = true at the root, then mesh-node reload"

/** Returns a MESH0603 error that lists the roles `operation` needs. `owner` is the user who owns the target. */
export function permissionDeniedError(
  { user, roles, grant }: Principal,
  operation: OperationName,
  owner?: string,
): MeshError {
  const { text, roles: needed } = OPERATIONS[operation]
  if (grant !== undefined && roles.length === 0)
    return new MeshError('MESH0603', `${user} may only read builds, and may not ${text}`, {
      hints: ['ask an operator for more access'],
    })
  const whose = owner === undefined ? '' : ` (this is of ${owner})`
  return new MeshError(
    'MESH0603',
    `${user} may not ${text}${whose}: that requires the role ${needed.join(' or ')}, and ${user} has ${roles.join(', ')}`,
    {
      hints: [
        'see what you may do: mesh whoami',
        'ask an operator for a token with that role',
        ...(operation === 'drain' || operation === 'slots' ? [OWN_MACHINE] : []),
        ...(operation === 'readOthers' ? [OPEN_LOGS_HINT] : []),
      ],
    },
  )
}
