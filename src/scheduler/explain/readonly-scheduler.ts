/** The components of the scheduler that API views read. */
import type { Drains } from '../nodes/drains.ts'
import type { NodeCpuOverrides } from '../nodes/cpu-overrides.ts'
import type { Quarantine } from '../nodes/quarantine.ts'
import type { FairShares } from '../queue/shares.ts'
import type { DescendantNodes } from '../state/descendant-nodes.ts'
import type { Request } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import type { State } from '../state/state.ts'
import type { Explainer } from './explainer.ts'

export interface ReadonlyScheduler {
  readonly state: State
  readonly nodes: ReadonlyMap<string, NodeEntry>
  readonly members: Pick<DescendantNodes, 'of' | 'size'>
  readonly drains: Drains
  readonly quarantine: Quarantine
  readonly cpuOverrides: NodeCpuOverrides
  readonly shares: FairShares
  readonly explainer: Explainer
  lentCpusOf(node: NodeEntry): number
  /** Returns the replica count of the requested outputs, or undefined until all are built. */
  replicasOf(request: Request): number | undefined
}
