/** `POST /api/builds`: a build tool opens its request, describes it, and gives its verdict. */
import { MeshError } from '../../../base/errors.ts'
import { requestsOfBuild } from '../../../scheduler/state/destination.ts'
import type { Request } from '../../../scheduler/state/model.ts'
import {
  TOKEN_USER,
  type BuildUpdate,
  type TokenBuildUpdate,
} from '../../../wire/jobs/build-details.ts'
import type { Principal } from '../../trust/caller-authenticator.ts'
import type { SchedulerDriver } from '../driver/driver.ts'
import { awaitReportedJobLookups } from './direct-api.ts'
import { sha256 } from '../../../wire/core/digest.ts'

/** Builds without jobs do not count towards the limits of the queue. */
const OPEN_BUILDS_OF_USER_MAX = 1_000
/** The coordinator does not verify the names of cache tokens, so they also have a limit together. */
const OPEN_BUILDS_OF_TOKENS_MAX = 4_000

/** Returns the owner of a cache token's builds. Its holder has the form of a peer id, but no key pair. */
export const tokenOwnerOf = ({
  user,
  key,
}: TokenBuildUpdate): Pick<Principal, 'user' | 'holder'> => ({
  user,
  holder: `12D3KooW${sha256(key).slice(0, 44).replaceAll('0', 'z')}`,
})

/** Returns the build's first request. Throws MESH0303, or MESH0604 if the id belongs to another request. */
export async function updateBuild(
  driver: SchedulerDriver,
  update: BuildUpdate,
  { user, holder }: Pick<Principal, 'user' | 'holder'>,
): Promise<Request> {
  const { state } = driver.scheduler
  const event = { type: 'build', ...update, user, holder } as const
  const known = requestsOfBuild(state, event)
  // A late update from a broken stream must not replace the events of its finished retry.
  if (
    update.verdict === undefined &&
    update.events !== undefined &&
    known[0]?.inParts?.build?.verdict?.exit !== undefined
  )
    return known[0]
  if (known.length === 0) checkOpenBuilds(state.active, user)
  if (update.verdict !== undefined)
    for (const one of known) await awaitReportedJobLookups(driver, one)
  await driver.applyDurably(event)
  const [request] = requestsOfBuild(state, event)
  if (request === undefined)
    throw new MeshError('MESH0604', `request ${update.id} is not a build of ${user}`, {
      hints: ['choose another id'],
    })
  return request
}

function checkOpenBuilds(active: Iterable<Request>, user: string): void {
  const users = [...active].flatMap(({ wire, inParts }) => (inParts?.build ? wire.user : []))
  const check = (who: string, limit: number, isCounted: (other: string) => boolean): void => {
    if (users.filter(isCounted).length >= limit)
      throw new MeshError('MESH0303', `${who} ${limit} unfinished builds, which is the limit`)
  }
  check(`${user} has`, OPEN_BUILDS_OF_USER_MAX, (other) => other === user)
  if (TOKEN_USER.test(user))
    check('the cache tokens have', OPEN_BUILDS_OF_TOKENS_MAX, (other) => TOKEN_USER.test(other))
}
