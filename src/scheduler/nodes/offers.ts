/** Computes how many jobs a relay's subtree can accept: its last offers minus the grants since. */
import type { Environment } from '../../wire/jobs/environment.ts'
import { isEmulated } from '../match/isolation.ts'
import { environmentFor } from '../match/match.ts'
import type { SubtreeOfferItem, NodeEntry } from '../state/node-entry.ts'
import type { IndexedNode } from './kinds.ts'
import { jobClassIdOf } from '../match/requirement-wire.ts'
import type { Requirement } from '../state/requirement.ts'
import { EMULATION_SPEED } from '../state/estimates.ts'
import { lacksProgram } from '../match/userlands.ts'

/** Returns the subtree's fastest matching offer that has free capacity (`now`) or has none (`busy`). */
export function bestRelayOfferFor(
  requirement: Requirement,
  { node, unconfirmedCount }: Pick<IndexedNode, 'node' | 'unconfirmedCount'>,
  when: 'now' | 'busy',
): SubtreeOfferItem | undefined {
  const { bundle } = node
  if (bundle === undefined) return undefined
  const slots = bundle.slots - unconfirmedCount
  let best: SubtreeOfferItem | undefined
  for (const offer of bundle.offers.get(jobClassIdOf(requirement)) ?? []) {
    const count = Math.max(0, Math.min(slots, offer.count - unconfirmedCount))
    if (count > 0 !== (when === 'now')) continue
    if (best !== undefined && speedOfOffer(offer) <= speedOfOffer(best)) continue
    if (!isServedBy(requirement, offer.environment)) continue
    best = { ...offer, count }
  }
  return best
}

/** Returns the offer's speed, scaled by `emulationSpeed` if its environment is emulated. */
export function speedOfOffer(
  { speed, environment }: Pick<SubtreeOfferItem, 'speed' | 'environment'>,
  emulationSpeed = EMULATION_SPEED,
): number {
  return isEmulated(environment) ? speed * emulationSpeed : speed
}

/** Checks an offered environment and its programs. The relay has checked the other requirements. */
function isServedBy(requirement: Requirement, environment: Environment): boolean {
  if (environmentFor(requirement, { environments: [environment] }) === undefined) return false
  return environment.isolation === 'image' || !lacksProgram(requirement.programs, environment)
}

/** Counts the grants that the relay has not confirmed, which its offers do not reflect yet. */
export function unconfirmedGrantCount(node: NodeEntry): number {
  let count = 0
  for (const { confirmed } of node.attempts) if (!confirmed) count += 1
  for (const { confirmed, finished } of node.relayed.values())
    if (!confirmed && finished === undefined) count += 1
  return count
}
