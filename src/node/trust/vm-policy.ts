/** Decides whose jobs run only in virtual machines, and rewrites their requests. Pure. */
import { MeshError } from '../../base/errors.ts'
import { matchesGlob } from '../../base/glob.ts'
import { BUILTIN_FETCH, inVirtualMachine, VM_GUARD } from '../../wire/jobs/derivation.ts'
import type { RequestWire } from '../../wire/work/journal-records.ts'
import type { Certificate } from '../../wire/trust/certificate.ts'
import type { VmPolicy } from '../../wire/trust/trust-fact.ts'

/** No member can have a colon in its name. */
const CONFINED = 'vm:'

/** The root signs this name for the holder of an OIDC token, so each node knows the rule without having it. */
export const confinedUser = (user: string): string => `${CONFINED}${user}`

/** A user such as `relay/ann/local` names each member that stands for it, and a member cannot leave its own name out. */
export const namesIn = (user: string): string[] => user.split('/')

/** `tagsOf` is called only where the policy names tags. A user whose tags are unknown may have any. */
export function requiresVm(
  policy: Pick<VmPolicy, 'members' | 'tags'> | undefined,
  user: string,
  tagsOf: () => readonly string[] | undefined,
): boolean {
  const { members = [], tags = [] } = policy ?? {}
  const isNamed = (name: string): boolean =>
    name.startsWith(CONFINED) || members.some((pattern) => matchesGlob(pattern, name))
  if (namesIn(user).some(isNamed)) return true
  return tags.length > 0 && (tagsOf() ?? tags).some((tag) => tags.includes(tag))
}

/** A certificate has the tags of its holder and of the users at its sockets, but not of those that a relay speaks for. */
export function certifiedTags(
  user: string,
  certificate: Pick<Certificate, 'name' | 'tags'> | undefined,
): readonly string[] | undefined {
  if (certificate === undefined) return undefined
  const { name, tags } = certificate
  return [name, `${name}/local`, `${name}/shared`].includes(user) ? tags : undefined
}

/** Confines each derivation of the request, except downloads, which run no program. */
export function inVirtualMachines(request: RequestWire): RequestWire {
  const derivations = request.graph.derivations.map((derivation) =>
    derivation.builder === BUILTIN_FETCH
      ? derivation
      : inVirtualMachine({ ...derivation, sealed: true }, derivation.vm ?? { isRoot: false }),
  )
  return { ...request, graph: { ...request.graph, derivations } }
}

/** Throws MESH0210 for a request that has asked for a virtual machine, and lost the details on its way. */
export function checkVmKept({ graph, entry }: RequestWire): void {
  const lost = graph.derivations.find(({ vm, env }) => vm === undefined && VM_GUARD.variable in env)
  if (lost !== undefined)
    throw new MeshError(
      'MESH0210',
      `${lost.name} needs a virtual machine, and has passed through a node whose version has none`,
      { hints: [`upgrade mesh-node on ${entry.name}, and on the relays above it`] },
    )
}
