/** Writes API commands to the audit log, including those that were refused. */
import { MeshError } from '../../../base/errors.ts'
import { TokenBuckets } from '../../../base/token-bucket.ts'
import { memberOfUser } from '../../../scheduler/state/admission-limits.ts'
import type { Route } from '../../../wire/routes/route.ts'
import type { AuditLog } from '../../trust/audit-log.ts'
import { throwIfRateLimited } from './member-rate-limits.ts'
import { callerNameOf, type UserCall } from './user-call.ts'

/** Command rate limit per member, so that no member can flush recent entries out of the size-limited audit log. */
const ORDERS = { perSecond: 5, burst: 10_000 }

export class CommandAuditor {
  readonly #log: AuditLog
  readonly #orders = new TokenBuckets(ORDERS)

  constructor(log: AuditLog) {
    this.#log = log
  }

  /** Runs a command and records it in the audit log. Throws MESH0605 if the member exceeds the rate limit. */
  async obey<T>(
    {
      route,
      to,
      call,
      nowMs,
    }: { route: Pick<Route, 'audit' | 'isSecret'>; to: string; call: UserCall; nowMs: number },
    work: () => Promise<T>,
  ): Promise<T> {
    const { audit: did, isSecret } = route
    if (did === undefined) return work()
    const deed = { by: callerNameOf(call), did, to, note: isSecret === true ? '' : call.body }
    const member = memberOfUser(deed.by)
    throwIfRateLimited(this.#orders.take(member, nowMs), `${member} sends too many commands`)
    return auditDenials(this.#log, deed, async () => {
      const result = await work()
      await this.#log.add(deed)
      return result
    })
  }
}

/** Runs `work`, and adds an audit entry if it fails with a permission error. */
export async function auditDenials<T>(
  log: AuditLog,
  deed: Parameters<AuditLog['add']>[0],
  work: () => Promise<T>,
): Promise<T> {
  try {
    return await work()
  } catch (error) {
    if (error instanceof MeshError && error.code === 'MESH0603')
      await log.add({ ...deed, denied: error.message })
    throw error
  }
}
