/** Converts requirements to and from their wire form, and derives them from leases. */
import { sha256 } from '../../wire/core/digest.ts'
import type { Lease, RequirementWire } from '../../wire/work/work-messages.ts'
import type { Requirement } from '../state/requirement.ts'
import { makeRequirement } from './requirements.ts'
import { programNameOf } from '../../wire/jobs/tool-search.ts'

const names = new WeakMap<Requirement, string>()

/** Returns the class id used in messages. Equal requirements have the same id on every node. */
export function jobClassIdOf(requirement: Requirement): string {
  const known = names.get(requirement)
  if (known !== undefined) return known
  const name = sha256(requirement.key).slice(0, 32)
  names.set(requirement, name)
  return name
}

export function requirementToWire({
  key: _key,
  bindings,
  places,
  programs: all,
  ...fields
}: Requirement): RequirementWire {
  // Omit programs with a custom PATH, which a relay may not have had its workers probe. The granting node checks them.
  const programs = all.filter((program) => programNameOf(program) === program)
  return {
    hosts: [...fields.hosts],
    isFetch: fields.isFetch,
    sealed: fields.sealed,
    ...(fields.users === undefined ? {} : { users: [...fields.users] }),
    features: [...fields.features],
    tools: [...fields.tools],
    cpusMin: fields.cpusMin,
    cpusMax: fields.cpusMax,
    memoryBytes: fields.memoryBytes,
    diskBytes: fields.diskBytes,
    bindings: [...bindings],
    ...(places.length === 0 ? {} : { places: [...places] }),
    ...(programs.length === 0 ? {} : { programs: [...programs] }),
    ...(fields.machine === undefined ? {} : { machine: fields.machine }),
    ...(fields.vm === undefined ? {} : { vm: fields.vm }),
  }
}

export function requirementFromWire({
  bindings,
  places = [],
  programs = [],
  ...fields
}: RequirementWire): Requirement {
  return makeRequirement({ ...fields, places, programs }, new Map(bindings))
}

/** Cache for `requirementOfLease`: a queued lease is rechecked whenever a job ends on the node. */
const ofLeases = new WeakMap<Lease, Requirement>()

/** Returns a requirement for exactly the environment that the lease's action specifies. */
export function requirementOfLease(lease: Lease): Requirement {
  const known = ofLeases.get(lease)
  if (known !== undefined) return known
  const { terms, userland, isolation, cpus, memoryBytes, diskBytes } = lease
  const isImage = isolation === 'image'
  const host = terms?.host ?? 'any'
  const fields = {
    hosts: [host],
    isFetch: userland === null && !isImage,
    sealed: isolation !== 'host',
    ...(lease.users === undefined ? {} : { users: lease.users }),
    features: terms?.features ?? [],
    tools: Object.keys(userland?.tools ?? {}).toSorted(),
    // The lease's userland already guarantees the required programs.
    programs: [],
    cpusMin: terms?.cpusMin ?? cpus,
    cpusMax: terms?.cpusMax ?? cpus,
    memoryBytes,
    diskBytes,
    places: isImage ? [{ system: host, image: true }] : [],
    ...(terms?.machine === undefined ? {} : { machine: terms.machine }),
    ...(lease.vm === undefined ? {} : { vm: lease.vm }),
  }
  const isBound = userland !== null && terms !== undefined
  const made = makeRequirement(fields, new Map(isBound ? [[terms.host, userland]] : []))
  ofLeases.set(lease, made)
  return made
}
