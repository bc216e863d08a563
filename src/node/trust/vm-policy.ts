/** Decides whose jobs run only in virtual machines, and rewrites their requests. Pure. */
import { matchesGlob } from '../../base/glob.ts'
import { BUILTIN_FETCH } from '../../wire/jobs/derivation.ts'
import { inVirtualMachine } from '../../wire/jobs/field-guards.ts'
import { isVmOnlyUserName } from '../../wire/trust/user-names.ts'
import type { RequestWire } from '../../wire/work/journal-records.ts'
import type { Certificate } from '../../wire/trust/certificate.ts'
import type { VmPolicy } from '../../wire/trust/trust-fact.ts'

/** Splits a user name such as `relay/ann/local`. Every member that vouches for the user must appear in it. */
export const memberNamesInUser = (user: string): string[] => user.split('/')

/** Returns whether the user's jobs must run in VMs. Unknown tags count as matching; `tagsOf` is called only if needed. */
export function requiresVm(
  policy: Pick<VmPolicy, 'members' | 'tags'> | undefined,
  user: string,
  tagsOf: () => readonly string[] | undefined,
): boolean {
  const { members = [], tags = [] } = policy ?? {}
  const isNamed = (name: string): boolean =>
    isVmOnlyUserName(name) || members.some((pattern) => matchesGlob(pattern, name))
  if (memberNamesInUser(user).some(isNamed)) return true
  return tags.length > 0 && (tagsOf() ?? tags).some((tag) => tags.includes(tag))
}

/** Returns the certificate's tags if `user` is its holder or a local user of the holder's node; otherwise undefined. */
export function certifiedTags(
  user: string,
  certificate: Pick<Certificate, 'name' | 'tags'> | undefined,
): readonly string[] | undefined {
  if (certificate === undefined) return undefined
  const { name, tags } = certificate
  return [name, `${name}/local`, `${name}/shared`].includes(user) ? tags : undefined
}

/** Makes each derivation of the request run in a VM, except downloads, which run no program. */
export function confineToVms(request: RequestWire): RequestWire {
  const derivations = request.graph.derivations.map((derivation) =>
    derivation.builder === BUILTIN_FETCH
      ? derivation
      : inVirtualMachine({ ...derivation, sealed: true }, derivation.vm ?? { isRoot: false }),
  )
  return { ...request, graph: { ...request.graph, derivations } }
}
