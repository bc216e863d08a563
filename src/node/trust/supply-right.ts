/** Decides who may supply the contents of Nix and Guix store paths without a proof (ADR 20). Pure. */
import { matchesGlob } from '../../base/glob.ts'
import { NO_SUPPLY_TAG } from '../../wire/trust/reserved-tags.ts'
import type { SupplyPolicy, VmPolicy } from '../../wire/trust/trust-fact.ts'
import { memberNamesInUser, requiresVm } from './vm-policy.ts'

interface Policies {
  readonly vmPolicy?: Pick<VmPolicy, 'members' | 'tags'> | undefined
  readonly supplyPolicy?: Pick<SupplyPolicy, 'noSupply'> | undefined
}

/** `tags` are those of each member that vouches for the user; undefined if this node cannot know them. */
export function maySupply(
  { vmPolicy, supplyPolicy }: Policies,
  user: string,
  tags: readonly string[] | undefined,
): boolean {
  const isNamed = memberNamesInUser(user).some((name) =>
    supplyPolicy?.noSupply.some((pattern) => matchesGlob(pattern, name)),
  )
  return (
    !isNamed && tags?.includes(NO_SUPPLY_TAG) !== true && !requiresVm(vmPolicy, user, () => tags)
  )
}
