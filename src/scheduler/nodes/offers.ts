/**
 * The jobs that a subtree could take: its last report, less the grants since then.
 */
import type { Environment } from '../../wire/jobs/environment.ts'
import { isEmulated } from '../match/isolation.ts'
import { environmentFor } from '../match/match.ts'
import type { BundleOfferItem, NodeEntry } from '../state/node-entry.ts'
import type { Seat } from './kinds.ts'
import { classOf } from '../match/requirement-wire.ts'
import type { Requirement } from '../state/requirement.ts'
import { EMULATION_SPEED } from '../state/estimates.ts'
import { lacksProgram } from '../match/userlands.ts'

/**
 * The fastest environment of the subtree that could start a job of the class now (`now`), or that matches and is busy
 * (`busy`).
 */
export function offerFor(
  requirement: Requirement,
  { node, unconfirmedCount }: Pick<Seat, 'node' | 'unconfirmedCount'>,
  when: 'now' | 'busy',
): BundleOfferItem | undefined {
  const { bundle } = node
  if (bundle === undefined) return undefined
  const slots = bundle.slots - unconfirmedCount
  let best: BundleOfferItem | undefined
  for (const offer of bundle.offers.get(classOf(requirement)) ?? []) {
    const count = Math.max(0, Math.min(slots, offer.count - unconfirmedCount))
    if (count > 0 !== (when === 'now')) continue
    if (best !== undefined && speedOfOffer(offer) <= speedOfOffer(best)) continue
    if (!isServedBy(requirement, offer.environment)) continue
    best = { ...offer, count }
  }
  return best
}

/** How fast it runs a job that has `emulationSpeed` where it is emulated. */
export function speedOfOffer(
  { speed, environment }: Pick<BundleOfferItem, 'speed' | 'environment'>,
  emulationSpeed = EMULATION_SPEED,
): number {
  return isEmulated(environment) ? speed * emulationSpeed : speed
}

/** The subtree has judged everything else. */
function isServedBy(requirement: Requirement, environment: Environment): boolean {
  if (environmentFor(requirement, { environments: [environment] }) === undefined) return false
  return environment.isolation === 'image' || !lacksProgram(requirement.programs, environment)
}

/** Grants that a subtree has not confirmed: its offers do not know of them yet. */
export function unconfirmedOf(node: NodeEntry): number {
  let count = 0
  for (const { confirmed } of node.attempts) if (!confirmed) count += 1
  for (const { confirmed, finished } of node.relayed.values())
    if (!confirmed && finished === undefined) count += 1
  return count
}
