/** Finds out whether a lack of space is all that keeps a job from the nodes that are online. Pure. */
import type { SpaceShortage } from '../../wire/work/work-messages.ts'
import { mayEverStart } from '../match/match.ts'
import { isAttemptLive } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import type { Requirement } from '../state/requirement.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import { acceptsLeases } from './kinds.ts'

type Fleet = Pick<SchedulerContext, 'state'>

/** A build that waits to store its outputs frees no space. */
const isWorking = (
  { waitsFor }: { readonly waitsFor: string | undefined },
  phase: string,
): boolean => phase !== 'uploading' || waitsFor === undefined

/** Whether the node runs a job, whose end releases its inputs. */
export const isBusy = ({ attempts, relayed }: NodeEntry): boolean =>
  attempts.values().some((one) => isAttemptLive(one) && isWorking(one, one.state)) ||
  relayed.values().some((one) => one.finished === undefined && isWorking(one, one.phase))

function ownShortageOf({ state }: Fleet, node: NodeEntry): SpaceShortage | undefined {
  const isFull =
    node.state === 'quarantined'
      ? state.nodeFacts.quarantines.get(node.peerId)?.isOutOfSpace === true
      : node.state === 'full' && node.told.state === 'full'
  return isFull ? { node: node.record.name, note: node.note, isBusy: isBusy(node) } : undefined
}

export const hasShortage = (fleet: Fleet, node: NodeEntry): boolean =>
  node.connected && (node.bundle?.shortages.size ?? Number(!!ownShortageOf(fleet, node))) > 0

/**
 * Returns a full worker that could run the class, unless another one takes its jobs or is waking up. `classId` is the key
 * by which relays know the class, and undefined if they were not asked about it.
 */
export function shortageFor(
  fleet: Fleet,
  {
    classId,
    requirement,
  }: { readonly classId: string | undefined; readonly requirement: Requirement },
  nodes: Iterable<NodeEntry>,
): SpaceShortage | undefined {
  let found: SpaceShortage | undefined
  for (const node of nodes) {
    if (node.state !== 'waking' && !node.connected) continue
    const { bundle, environments, capacity } = node
    if (environments.length === 0 || !mayEverStart(requirement, node)) continue
    const shortage = bundle ? bundle.shortages.get(classId ?? '') : ownShortageOf(fleet, node)
    // A workstation that is in use offers no CPUs.
    const isOffered = bundle
      ? classId === undefined || bundle.offers.has(classId)
      : capacity.cpus >= requirement.cpusMin
    if (shortage === undefined) {
      if (node.state === 'waking' || (acceptsLeases(node) && isOffered)) return undefined
    } else if (found === undefined || shortage.isBusy) found = shortage
  }
  return found
}
