/** The results of `mesh-node guess-env`, before formatting. */
import type { CustomFacts } from '../../../build/probe/custom-facts.ts'
import type { MachineFacts } from '../../../build/probe/machine-facts.ts'
import type { DeclaredResources, OfferedResources } from '../../../build/probe/offered.ts'
import type { GuestVmSupport } from '../../../build/probe/vm-offer.ts'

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
