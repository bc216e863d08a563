/** Detects nodes without slot support. An older worker would run a slot's lease as an ordinary build. */
import { FEATURE_SLOTS } from '../../wire/work/work-messages.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import { INFERRED_SANDBOX_FEATURE } from '../../wire/released/disguises.ts'

/** Returns the connected workers that lack slot support, and relays with such a descendant. O(nodes). */
export function nodesWithoutSlotSupport({ nodes, selfId }: SchedulerContext): NodeEntry[] {
  return [...nodes.values()].filter(
    ({ peerId, connected, environments, version, lacksSlots }) =>
      connected &&
      environments.length > 0 &&
      (lacksSlots === true ||
        (peerId !== selfId && version.features?.includes(FEATURE_SLOTS) !== true)),
  )
}

/**
 * Returns the connected nodes, reduced to the image environments of workers that leave the sandbox's revision out of
 * the actions of direct jobs. Such results would never be cache hits. O(nodes).
 */
export function nodesWithInferredSandbox({ nodes }: SchedulerContext): NodeEntry[] {
  return [...nodes.values()].flatMap((node) => {
    const environments = node.environments.filter(({ features }) =>
      features.includes(INFERRED_SANDBOX_FEATURE),
    )
    return node.connected && environments.length > 0 ? [{ ...node, environments }] : []
  })
}
