/**
 * Rate limits on the queries and submissions of each member at the coordinator. They apply to the original caller, not
 * to the node that forwards the call.
 */
import type { Clock } from '../../../base/clock.ts'
import { MeshError } from '../../../base/errors.ts'
import { TokenBuckets } from '../../../base/token-bucket.ts'
import { memberOfUser } from '../../../scheduler/state/admission-limits.ts'
import type { RequestWire } from '../../../wire/work/journal-records.ts'
import type { Principal } from '../../trust/caller-authenticator.ts'
import { PeerTimeBudgets, type PeerTimeBudgetsDeps } from '../../links/peer-time-budgets.ts'
import { estimateGraphBytes } from '../../../wire/jobs/graph-weight.ts'

/** Event loop time in ms for one member's queries: 10% on average, in bursts of up to five seconds. */
const TIME = { perSecond: 100, burst: 5_000 }
/** Rate limit on one member's submitted bytes, all of which go into the journal. The largest graph fits into a burst. */
const SUBMITTED_BYTES = { perSecond: 128 * 1024, burst: 1024 ** 3 }

type Asking = Pick<Principal, 'user' | 'grant'>

/** Visitors are named below the root, but must not use up the time of its other users, such as CI jobs. */
const accountOf = ({ user, grant }: Asking): string =>
  grant === undefined ? memberOfUser(user) : user

export class MemberRateLimits {
  readonly #clock: Clock
  readonly #time: PeerTimeBudgets
  readonly #submitted = new TokenBuckets(SUBMITTED_BYTES)

  constructor(deps: PeerTimeBudgetsDeps) {
    this.#clock = deps.clock
    this.#time = new PeerTimeBudgets(deps, TIME)
  }

  /** Charges the rest of this event loop turn to the member. Throws MESH0605 if the member's budget is used up. */
  begin(asking: Asking): void {
    const member = accountOf(asking)
    throwIfRateLimited(this.#time.waitMs(member), `the queries of ${member} take too much time`)
    this.#time.begin(member)
  }

  /** Resolves when the member's time budget allows another event stream update. */
  turn(asking: Asking): Promise<void> {
    return new Promise((resolve) => this.#time.next(accountOf(asking), resolve))
  }

  /** Charges the request's size in the journal to the member. Throws MESH0605 if the member exceeds the rate limit. */
  submits({ user }: Asking, { graph, submitted }: RequestWire): void {
    const member = memberOfUser(user)
    const nowMs = this.#clock.nowMs()
    throwIfRateLimited(this.#submitted.waitMs(member, nowMs), `${member} submits too much`)
    const keptBytes = submitted?.hasUnknownFields === true ? submitted.bytes.byteLength : 0
    this.#submitted.spend(member, estimateGraphBytes(graph) + keptBytes, nowMs)
  }
}

/** Throws MESH0605 (rate limited) unless `waitMs` is zero. */
export function throwIfRateLimited(waitMs: number, message: string): void {
  if (waitMs === 0) return
  throw new MeshError('MESH0605', message, {
    hints: [`ask again in ${Math.ceil(waitMs / 1000)} s`],
  })
}
