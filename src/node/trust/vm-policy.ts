/** Whose jobs run only in virtual machines, and their requests as they may run. Pure. */
import { matchesGlob } from '../../base/glob.ts'
import { BUILTIN_FETCH } from '../../wire/derivation.ts'
import type { RequestWire } from '../../wire/facts.ts'
import type { VmPolicy } from '../../wire/trust/trust-fact.ts'

/** No member can have a colon in its name. */
const CONFINED = 'vm:'

/** The root signs this name for the holder of an OIDC token, so each node knows the rule without having it. */
export const confinedUser = (user: string): string => `${CONFINED}${user}`

/** A user such as `relay/ann/local` names each member that stands for it, and a member cannot leave its own name out. */
export const namesIn = (user: string): string[] => user.split('/')

/** `tagsOf` is called only where the policy names tags. */
export function requiresVm(
  policy: Pick<VmPolicy, 'members' | 'tags'> | undefined,
  user: string,
  tagsOf: () => readonly string[],
): boolean {
  const { members = [], tags = [] } = policy ?? {}
  const isNamed = (name: string): boolean =>
    name.startsWith(CONFINED) || members.some((pattern) => matchesGlob(pattern, name))
  return (
    namesIn(user).some(isNamed) || (tags.length > 0 && tagsOf().some((tag) => tags.includes(tag)))
  )
}

/** A download runs no program. */
export function inVirtualMachines(request: RequestWire): RequestWire {
  const derivations = request.graph.derivations.map((derivation) =>
    derivation.builder === BUILTIN_FETCH
      ? derivation
      : { ...derivation, sealed: true, vm: derivation.vm ?? { isRoot: false } },
  )
  return { ...request, graph: { ...request.graph, derivations } }
}
