/** Decides whose jobs run only in virtual machines, and rewrites their requests. Pure. */
import { MeshError } from '../../base/errors.ts'
import { matchesGlob } from '../../base/glob.ts'
import { BUILTIN_FETCH, inVirtualMachine, VM_COMPAT_MARKERS } from '../../wire/jobs/derivation.ts'
import type { RequestWire } from '../../wire/work/journal-records.ts'
import type { Certificate } from '../../wire/trust/certificate.ts'
import type { VmPolicy } from '../../wire/trust/trust-fact.ts'

/** Prefix of VM-only user names. It cannot clash, since member names contain no colon. */
const CONFINED = 'vm:'

/** Returns the VM-only user name that the root signs for an OIDC token, so that nodes need not know the OIDC rule. */
export const vmOnlyUserName = (user: string): string => `${CONFINED}${user}`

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
    name.startsWith(CONFINED) || members.some((pattern) => matchesGlob(pattern, name))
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

/** Throws MESH0210 if the request needs a VM but an older node stripped the VM settings in transit. */
export function checkVmSettingsPresent({ graph, entry }: RequestWire): void {
  const lost = graph.derivations.find(
    ({ vm, env }) => vm === undefined && VM_COMPAT_MARKERS.variable in env,
  )
  if (lost !== undefined)
    throw new MeshError(
      'MESH0210',
      `${lost.name} needs a virtual machine, and has passed through a node whose version has none`,
      { hints: [`upgrade mesh-node on ${entry.name}, and on the relays above it`] },
    )
}
