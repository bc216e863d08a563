/** The results of `mesh-node guess-env`, before formatting. */
import type { CustomFacts } from '../../../worker/probe/custom-facts.ts'
import type { MachineFacts } from '../../../worker/probe/machine-facts.ts'
import type { DeclaredResources, OfferedResources } from '../../../worker/probe/offered.ts'
import type { GuestVmSupport } from '../../../worker/probe/vm-offer.ts'

export interface MachineProbeReport {
  readonly facts: MachineFacts
  /** Configured features, programs that report machine properties, and guest kernel directories. */
  readonly declared: Pick<DeclaredResources, 'features'> & {
    readonly factPaths: readonly string[]
    readonly kernelRoots: readonly string[]
  }
  readonly custom: CustomFacts
  readonly offered: OfferedResources
  readonly vms: readonly GuestVmSupport[]
}
