/** Converts a worker's VM support to environments and display text. Pure. */
import { NIX_BUILDS_FEATURE, WIDE_JOBS_FEATURE } from '../../wire/jobs/derivation.ts'
import { NIX_REVISION_FEATURE } from '../../wire/jobs/nix-revision.ts'
import { EMPTY_DIGEST } from '../../wire/core/digest.ts'
import type { Environment } from '../../wire/jobs/environment.ts'

/** A worker's VM support for one guest system. */
export interface GuestVmSupport {
  readonly system: string
  /** Absent if no VM of this system can run. */
  readonly vm?: Environment['vm']
  /** Why VMs are or are not available: the test boot's result, or the missing prerequisite. */
  readonly why: string
  /** Whether a test boot failed, even if a slower fallback worked. */
  readonly hasFailed?: boolean
}

/** Returns the VM environments: an image for each system, and the host's userland (`own`) if its system matches. */
export function vmEnvironments(
  offers: readonly GuestVmSupport[],
  own: readonly Environment[],
): Environment[] {
  return offers.flatMap(({ system, vm }): Environment[] => {
    if (vm === undefined) return []
    const image = {
      system,
      label: 'image',
      base: EMPTY_DIGEST,
      tools: {},
      features: [NIX_BUILDS_FEATURE, NIX_REVISION_FEATURE, WIDE_JOBS_FEATURE],
    }
    return [
      ...own.filter((one) => one.system === system && one.isolation === 'namespace'),
      { ...image, isolation: 'image' } as const,
    ].map((environment) => ({ ...environment, vm }))
  })
}

export const formatVmSupport = ({ vm }: Pick<GuestVmSupport, 'vm'>): string =>
  vm === undefined ? 'no' : vm.isAccelerated ? 'accelerated' : 'emulated'
