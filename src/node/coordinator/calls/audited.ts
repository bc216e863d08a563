/** Writes API commands to the audit log, including those that were refused. */
import { MeshError } from '../../../base/errors.ts'
import { TokenBuckets } from '../../../base/token-bucket.ts'
import { memberOf } from '../../../scheduler/state/crowding.ts'
import type { Route } from '../../routes/route.ts'
import type { AuditLog } from '../../trust/audit-log.ts'
import { checkWait } from './callers.ts'
import { byOf, type UserCall } from './user-call.ts'

/** Of one member: the log has a bounded size, and nobody is to push out what others did within the last days. */
const ORDERS = { perSecond: 5, burst: 10_000 }

export class AuditedOrders {
  readonly #log: AuditLog
  readonly #orders = new TokenBuckets(ORDERS)

  constructor(log: AuditLog) {
    this.#log = log
  }

  /** Does the work of an order, and records who gave it. Throws MESH0605 for a member that gives too many orders. */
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
    const deed = { by: byOf(call), did, to, note: isSecret === true ? '' : call.body }
    const member = memberOf(deed.by)
    checkWait(this.#orders.take(member, nowMs), `${member} sends too many commands`)
    return withRefusals(this.#log, deed, async () => {
      const result = await work()
      await this.#log.add(deed)
      return result
    })
  }
}

/** What is denied is on record as well. */
export async function withRefusals<T>(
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
