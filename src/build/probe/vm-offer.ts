/** The virtual machines that a worker offers, as environments and as facts for people. Pure. */
import { STORE_FEATURE } from '../../wire/jobs/derivation.ts'
import { EMPTY_DIGEST } from '../../wire/core/digest.ts'
import type { Environment } from '../../wire/jobs/environment.ts'

/** The guests of one system. */
export interface VmOffer {
  readonly system: string
  /** Left out where none run. */
  readonly vm?: Environment['vm']
  /** The reason for the offer: the trial that was made, or the part that is missing. */
  readonly why: string
  /** A trial has failed, though a slower way may have worked. */
  readonly hasFailed?: boolean
}

/** A guest has an image as its root, or the tools of the host if it is of the same system. `own` are the host's environments. */
export function vmEnvironments(
  offers: readonly VmOffer[],
  own: readonly Environment[],
): Environment[] {
  return offers.flatMap(({ system, vm }): Environment[] => {
    if (vm === undefined) return []
    const image = {
      system,
      label: 'image',
      base: EMPTY_DIGEST,
      tools: {},
      features: [STORE_FEATURE],
    }
    return [
      ...own.filter((one) => one.system === system && one.isolation === 'namespace'),
      { ...image, isolation: 'image' } as const,
    ].map((environment) => ({ ...environment, vm }))
  })
}

export const vmText = ({ vm }: Pick<VmOffer, 'vm'>): string =>
  vm === undefined ? 'no' : vm.isAccelerated ? 'accelerated' : 'emulated'
