/** Userlands of nodes: whether two may be mixed, whether a node has one, and how it is part of an action. */
import {
  userlandFor,
  fingerprintOf,
  programOf,
  toolOf,
  type Environment,
  type Userland,
} from '../../wire/jobs/environment.ts'
import { BUILTIN_FETCH } from '../../wire/jobs/derivation.ts'
import { sha256, type Digest } from '../../wire/core/digest.ts'
import { bindingsOfStep, type Step } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import type { Requirement } from '../state/requirement.ts'

/** Merges two userlands that do not contradict each other; the tools are sorted. */
export function mergeUserlands(a: Userland | undefined, b: Userland): Userland {
  const tools = Object.entries({ ...a?.tools, ...b.tools }).toSorted(([left], [right]) =>
    left < right ? -1 : 1,
  )
  return { base: b.base, tools: Object.fromEntries(tools) }
}

/** Whether two steps of one key may wait for one run: the userlands that their requests are bound to may be mixed. */
export function mayShareRun(a: Step, b: Step): boolean {
  if (a.derivation.builder === BUILTIN_FETCH) return true
  for (const [system, userland] of bindingsOfStep(a))
    if (!fitsBinding(userland, bindingsOfStep(b).get(system))) return false
  return true
}

/** Whether the node has, or may turn out to have, exactly this userland with these programs in it. */
export function mayHaveUserland(
  node: NodeEntry,
  system: string,
  userland: Userland,
  programs: readonly string[] = [],
): boolean {
  return hostsFrom(node, system).some(
    (environment) =>
      sameUserland(userland, environment) !== false && hasOrTells(node, programs, environment),
  )
}

/** Whether the node has, or may turn out to have, these programs. */
export function mayHavePrograms(
  node: NodeEntry,
  system: string,
  programs: readonly string[],
): boolean {
  return hostsFrom(node, system).some((environment) => hasOrTells(node, programs, environment))
}

/**
 * Whether waiting for the node makes sense. A node that is away cannot report whether it has programs that it was not
 * asked for before, and a node that is full until a person makes room accepts no jobs.
 */
export function mayServe(node: NodeEntry, { programs }: Requirement): boolean {
  if (node.isStuck) return false
  return node.environments.some((environment) => hasOrTells(node, programs, environment))
}

/** Whether the environment has the programs, or its node is connected and will report whether it has them. */
function hasOrTells(
  { connected }: NodeEntry,
  programs: readonly string[],
  environment: Environment,
): boolean {
  return programs.every((program) => {
    const digest = programOf(environment, program)
    return digest === undefined ? connected : digest !== null
  })
}

/** The environments of the node for this system that use the node's own programs, not those of an image. */
const hostsFrom = ({ environments }: NodeEntry, system: string): readonly Environment[] =>
  environments.filter((one) => one.system === system && one.isolation !== 'image')

export const lacksProgram = (
  programs: readonly string[],
  environment: Pick<Environment, 'tools'>,
): boolean => programs.some((program) => programOf(environment, program) === null)

/** Whether all of `want` is the same in `have`; undefined while `have` has not told it all. */
export function sameUserland(want: Userland, have: Userland): boolean | undefined {
  if (want.base !== have.base) return false
  let isKnown = true
  for (const tool in want.tools) {
    const found = toolOf(have, tool)
    if (found === undefined) isKnown = false
    else if (found !== want.tools[tool]) return false
  }
  return isKnown ? true : undefined
}

/** Whether the two name the same programs, with the same contents. */
export function isEqualUserland(a: Userland, b: Userland): boolean {
  return sameUserland(a, b) === true && sameUserland(b, a) === true
}

/** Whether a result made with `userland` may be mixed into a request bound to `bound`. */
export function fitsBinding(userland: Userland | null, bound: Userland | undefined): boolean {
  if (userland === null || bound === undefined) return true
  return sameUserland(userland, bound) !== false
}

/** Whether something made with `userland` for `system` may be mixed into the step's request. */
export function fitsStep(userland: Userland | null, system: string, step: Step): boolean {
  return fitsBinding(userland, bindingsOfStep(step).get(system))
}

/** The userland that a job's fingerprint and its requests' binding are made from; null for fetches, and in an image, which the job names itself. */
export function userlandOfJob(requirement: Requirement, environment: Environment): Userland | null {
  if (requirement.isFetch || environment.isolation === 'image') return null
  return (
    userlandFor({ base: environment.base, tools: environment.tools }, requirement.tools) ?? null
  )
}

/** The fingerprint of fetches, which depend on no userland. */
const FETCH_FINGERPRINT = sha256('mesh builtin:fetch v1')

/** The fingerprint of the userland, as it is part of the action. */
export function fingerprintFor(
  isFetch: boolean,
  environment: Parameters<typeof fingerprintOf>[0],
  tools: readonly string[],
): Digest {
  return (isFetch ? undefined : fingerprintOf(environment, tools)) ?? FETCH_FINGERPRINT
}

/** The fingerprint of the userland of an attempt or a result. */
export function fingerprintOfUserland(system: string, userland: Userland | null): Digest {
  if (userland === null) return FETCH_FINGERPRINT
  return fingerprintFor(false, { system, ...userland }, Object.keys(userland.tools).toSorted())
}
