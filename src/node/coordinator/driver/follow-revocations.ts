/** Passes every revocation to the scheduler's driver, including those issued while this node was down. */
import type { Event } from '../../../scheduler/state/events.ts'
import type { Revocation } from '../../../wire/trust/trust-fact.ts'
import type { SchedulerDriver } from './driver.ts'
import type { NodeTrustState } from '../../trust/trust.ts'

export function revokedEvent({
  holder,
  name,
  by,
  sinceWallMs,
}: Revocation): Extract<Event, { type: 'revoked' }> {
  const node = { peerId: holder, name }
  return { type: 'revoked', node, by, sinceWall: sinceWallMs, rebuild: false }
}

/** Applies past and future revocations to the scheduler. Call after the journal has been replayed. */
export function followRevocations(
  trust: NodeTrustState,
  driver: Pick<SchedulerDriver, 'apply' | 'scheduler'>,
): Disposable {
  const { revoked } = driver.scheduler.state.nodeFacts
  const tell = (revocation: Revocation): void => {
    // A new CA key reissues all revocations. Apply only those that are new or have an earlier effective date.
    const { sinceWall = Infinity } = revoked.get(revocation.holder) ?? {}
    if (revocation.sinceWallMs < sinceWall) driver.apply(revokedEvent(revocation))
  }
  for (const revocation of trust.trustState?.revocations ?? []) tell(revocation)
  return trust.onFacts((facts) => {
    for (const { fact } of facts) if (fact.type === 'revocation') tell(fact)
  })
}
