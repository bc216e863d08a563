/**
 * Programs that a job's node should have beyond those that its derivation declares.
 *
 * A request's first job fixes its userland for that system, so that job's node should have the programs of all the
 * request's derivations. The node should also have the job's builder. Both are preferences: if no node qualifies, the
 * job runs anyway and its failure names the missing program.
 */
import { hostSystemsOf, imageFor, type Derivation } from '../../wire/jobs/derivation.ts'
import { REQUIRED_PROGRAMS_MAX } from '../../wire/work/work-messages.ts'
import { imageUseBySystem } from './job-places.ts'
import type { Request, Step } from '../state/model.ts'
import type { Requirement } from '../state/requirement.ts'
import { withPrograms } from './requirements.ts'
import { builderOf, declaredToolsOf, customPathLookupsOf, toolsOf } from './tools.ts'
import type { ToolSearch } from '../../wire/jobs/tool-search.ts'

/** Maximum number of programs that nodes probe for before a queued job needs them. */
export const PROBED_PROGRAMS_MAX = 64

/** Declared programs by system, counting only derivations that support a single system. */
type Declared = ReadonlyMap<string, readonly string[]>

const known = new WeakMap<Request, Declared>()

/**
 * Returns the host programs that the request's derivations declare for `system`. Empty for an open request, whose later
 * derivations are unknown.
 */
export function declaredHostProgramsOf(request: Request, system: string): readonly string[] {
  if (request.inParts !== undefined) return []
  let declared = known.get(request)
  if (declared === undefined) {
    declared = declaredIn(request)
    known.set(request, declared)
  }
  return declared.get(system) ?? []
}

function declaredIn({ steps }: Request): Declared {
  const declared = new Map<string, Set<string>>()
  for (const { derivation } of steps.values()) {
    const [system, other] = hostSystemsOf(derivation)
    if (system === undefined || other !== undefined || derivation.tools.length === 0) continue
    if (imageFor(derivation, { system, machine: system }).length > 0) continue
    const programs = declared.getOrInsertComputed(system, () => new Set())
    for (const tool of declaredToolsOf(derivation))
      if (programs.size < REQUIRED_PROGRAMS_MAX / 2) programs.add(tool)
  }
  return new Map([...declared].map(([system, programs]) => [system, [...programs].toSorted()]))
}

/** Whether the derivation always runs in an image, and so uses no host programs. */
const isBoxed = (derivation: Derivation): boolean =>
  imageUseBySystem(derivation).length > 0 &&
  imageUseBySystem(derivation).every(({ image }) => image)

/** Returns up to `PROBED_PROGRAMS_MAX` host programs that the steps use. */
export function hostProgramsUsedBy(steps: Iterable<Step>): readonly string[] {
  const programs = new Set<string>()
  for (const { derivation } of steps)
    if (derivation.fetch === undefined && !isBoxed(derivation))
      for (const tool of [...derivation.tools, ...toolsOf(derivation)]) programs.add(tool)
  return [...programs].slice(0, PROBED_PROGRAMS_MAX)
}

/** Returns the steps' tool lookups that use a custom PATH, without duplicates. */
export function customPathLookupsOfSteps(steps: Iterable<Step>): ToolSearch[] {
  const searches = new Map<string, ToolSearch>()
  for (const { derivation } of steps)
    for (const search of customPathLookupsOf(derivation))
      searches.set(`${search.name} ${search.path}`, search)
  return [...searches.values()]
}

/** Adds the preferred programs to the requirement, provided `isPossible` says that some node has them. */
export function withPreferredPrograms(
  requirement: Requirement,
  waiters: Iterable<Step>,
  isPossible: (requirement: Requirement) => boolean,
): Requirement {
  if (requirement.isFetch) return requirement
  let first: Derivation | undefined
  let ofAll = requirement
  const system = requirement.hosts.length === 1 ? requirement.hosts[0] : undefined
  for (const { derivation, request } of waiters) {
    first ??= derivation
    if (system !== undefined) ofAll = withPrograms(ofAll, declaredHostProgramsOf(request, system))
  }
  const wished = ofAll === requirement || isPossible(ofAll) ? ofAll : requirement
  // Also prefer nodes that have the job's builder, unless it is a base tool, which nodes do not report.
  const builder = first && builderOf(first)
  if (builder === undefined || !requirement.tools.includes(builder)) return wished
  const withBuilder = withPrograms(wished, [builder])
  return withBuilder === wished || isPossible(withBuilder) ? withBuilder : wished
}
