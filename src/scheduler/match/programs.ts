/**
 * Programs that a job should find on its node beyond those that its own derivation declares.
 *
 * A request is built with one userland for each system, and its first job selects that userland: so the node of the
 * first job should have the programs that all derivations of the request declare. And a node that has the job's builder
 * is better than one without it. Neither is required if no node has the programs: the job then runs anyway, and its
 * failure names the missing program.
 */
import { hostsOf, imageFor, type Derivation } from '../../wire/jobs/derivation.ts'
import { PROGRAMS_MAX } from '../../wire/work/work-messages.ts'
import { placesOf } from './job-places.ts'
import type { Request, Step } from '../state/model.ts'
import type { Requirement } from '../state/requirement.ts'
import { withPrograms } from './requirements.ts'
import { builderOf, declaredOf, searchesOf, toolsOf } from './tools.ts'
import type { ToolSearch } from '../../wire/jobs/tool-search.ts'

/** How many programs nodes are asked for without a waiting job. */
export const ASKED_MAX = 64

/** Programs by system, of derivations that can be built for that system alone. */
type Declared = ReadonlyMap<string, readonly string[]>

const known = new WeakMap<Request, Declared>()

/**
 * Programs that derivations of the request declare and that they use from the host's userland of the system. None for a
 * request in parts, whose later derivations are not known.
 */
export function programsOf(request: Request, system: string): readonly string[] {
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
    const [system, other] = hostsOf(derivation)
    if (system === undefined || other !== undefined || derivation.tools.length === 0) continue
    if (imageFor(derivation, { system, machine: system }).length > 0) continue
    const programs = declared.get(system) ?? new Set()
    declared.set(system, programs)
    for (const tool of declaredOf(derivation))
      if (programs.size < PROGRAMS_MAX / 2) programs.add(tool)
  }
  return new Map([...declared].map(([system, programs]) => [system, [...programs].toSorted()]))
}

/** Whether the derivation is always built in an image: then it uses no program of the host. */
const isBoxed = (derivation: Derivation): boolean =>
  placesOf(derivation).length > 0 && placesOf(derivation).every(({ image }) => image)

/** Programs that jobs of the steps look for on their nodes; at most as many as nodes can be asked for at a time. */
export function soughtBy(steps: Iterable<Step>): readonly string[] {
  const programs = new Set<string>()
  for (const { derivation } of steps)
    if (derivation.fetch === undefined && !isBoxed(derivation))
      for (const tool of [...derivation.tools, ...toolsOf(derivation)]) programs.add(tool)
  return [...programs].slice(0, ASKED_MAX)
}

/** The searches in directories of their own that derivations of the steps name. */
export function searchesIn(steps: Iterable<Step>): ToolSearch[] {
  const searches = new Map<string, ToolSearch>()
  for (const { derivation } of steps)
    for (const search of searchesOf(derivation))
      searches.set(`${search.name} ${search.path}`, search)
  return [...searches.values()]
}

/**
 * The requirement with the additional programs that the job should find, as far as `isPossible` says that some node has
 * them.
 */
export function withWished(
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
    if (system !== undefined) ofAll = withPrograms(ofAll, programsOf(request, system))
  }
  const wished = ofAll === requirement || isPossible(ofAll) ? ofAll : requirement
  // Nodes report the job's builder among their programs, unless every userland has it.
  const builder = first && builderOf(first)
  if (builder === undefined || !requirement.tools.includes(builder)) return wished
  const withBuilder = withPrograms(wished, [builder])
  return withBuilder === wished || isPossible(withBuilder) ? withBuilder : wished
}
