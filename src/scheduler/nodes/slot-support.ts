/** Which nodes serve slots. A released worker would run the lease of a slot as a build. */
import { FEATURE_SLOTS } from '../../wire/work/work-messages.ts'
import type { Ledger } from '../state/ledger.ts'
import type { NodeEntry } from '../state/node-entry.ts'

/** Connected nodes that build and serve no slots, or have such a node below them. O(nodes). */
export function nodesWithoutSlots({ nodes, selfId }: Ledger): NodeEntry[] {
  return [...nodes.values()].filter(
    ({ peerId, connected, environments, version, lacksSlots }) =>
      connected &&
      environments.length > 0 &&
      (lacksSlots === true ||
        (peerId !== selfId && version.features?.includes(FEATURE_SLOTS) !== true)),
  )
}
