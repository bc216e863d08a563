/**
 * Caches recently computed requirements. Most derivations in a graph have the same requirement, and comparing costs a
 * tenth as much as computing it.
 */
import { sameLists } from '../../base/same-lists.ts'
import type { Derivation } from '../../wire/jobs/derivation.ts'
import { requiredUserlandsOf, type Step } from '../state/model.ts'
import type { Requirement } from '../state/requirement.ts'
import { isEqualUserland } from './userlands.ts'

/** Maximum number of cached requirements; the oldest is evicted. */
const RECENT_REQUIREMENTS_MAX = 8

/** A cached requirement and the derivation fields that it was computed from. */
interface Recent extends Pick<
  Derivation,
  'builder' | 'system' | 'hosts' | 'sealed' | 'tools' | 'needs'
> {
  readonly hasImage: boolean
  readonly path: string | undefined
  readonly requirement: Requirement
}

export class RequirementCache {
  readonly #make: (step: Step) => Requirement
  /** Cache entries, newest first. */
  readonly #all: Recent[] = []

  constructor(make: (step: Step) => Requirement) {
    this.#make = make
  }

  /** Returns the requirement of a job whose only waiter is `step`. */
  of(step: Step): Requirement {
    if (!isUsual(step)) return this.#make(step)
    const { derivation } = step
    for (const recent of this.#all)
      if (
        asksTheSame(derivation, recent) &&
        (recent.requirement.users?.includes(step.request.wire.user) ?? true) &&
        hasBindings(recent.requirement, requiredUserlandsOf(step))
      )
        return recent.requirement
    const requirement = this.#make(step)
    const { builder, system, hosts, sealed, tools, needs } = derivation
    const hasImage = hasImageOf(derivation)
    const path = derivation.env['PATH']
    this.#all.unshift({ builder, system, hosts, sealed, tools, needs, hasImage, path, requirement })
    if (this.#all.length > RECENT_REQUIREMENTS_MAX) this.#all.pop()
    return requirement
  }
}

/** Whether the step's requirement is cacheable: no CPU override, variants, VM, extensions, verification or out-of-memory retry. */
function isUsual({ derivation, slots, job }: Step): boolean {
  const { variants, vm, extensions } = derivation
  if (slots !== undefined || variants.length > 0 || (vm ?? extensions) !== undefined) return false
  return job === undefined || (job.votesWanted <= 1 && job.memoryFloorBytes === 0)
}

function asksTheSame(derivation: Derivation, recent: Recent): boolean {
  const { needs } = derivation
  return (
    derivation.builder === recent.builder &&
    derivation.env['PATH'] === recent.path &&
    derivation.system === recent.system &&
    derivation.sealed === recent.sealed &&
    hasImageOf(derivation) === recent.hasImage &&
    needs.cpus.min === recent.needs.cpus.min &&
    needs.cpus.max === recent.needs.cpus.max &&
    needs.memoryBytes === recent.needs.memoryBytes &&
    needs.diskBytes === recent.needs.diskBytes &&
    sameLists(needs.features, recent.needs.features) &&
    sameLists(derivation.hosts, recent.hosts) &&
    sameLists(derivation.tools, recent.tools)
  )
}

/** Whether the requirement is bound to exactly these userlands. Always true for a download, which needs none. */
function hasBindings(requirement: Requirement, bindings: Requirement['bindings']): boolean {
  if (requirement.isFetch) return true
  if (requirement.bindings.size !== bindings.size) return false
  for (const [system, userland] of bindings) {
    const known = requirement.bindings.get(system)
    if (known === undefined || !isEqualUserland(known, userland)) return false
  }
  return true
}

const hasImageOf = ({ image }: Derivation): boolean => image !== undefined && image.length > 0
