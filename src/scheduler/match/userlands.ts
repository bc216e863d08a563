/** Compares, merges and fingerprints userlands. */
import {
  restrictUserlandTo,
  fingerprintOf,
  toolDigestWithFallback,
  toolDigestOf,
  type Environment,
  type Userland,
} from '../../wire/jobs/environment.ts'
import { BUILTIN_FETCH } from '../../wire/jobs/derivation.ts'
import { sha256, type Digest } from '../../wire/core/digest.ts'
import { requiredUserlandsOf, type Step } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import type { Requirement } from '../state/requirement.ts'

/** Merges two userlands that do not contradict each other; the tools are sorted. */
export function mergeUserlands(a: Userland | undefined, b: Userland): Userland {
  const tools = Object.entries({ ...a?.tools, ...b.tools }).toSorted(([left], [right]) =>
    left < right ? -1 : 1,
  )
  return { base: b.base, tools: Object.fromEntries(tools) }
}

/** Whether two steps with the same key can share a job, i.e. their requests are bound to compatible userlands. */
export function canShareJob(a: Step, b: Step): boolean {
  if (a.derivation.builder === BUILTIN_FETCH) return true
  for (const [system, userland] of requiredUserlandsOf(a))
    if (!matchesBoundUserland(userland, requiredUserlandsOf(b).get(system))) return false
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
      satisfiesUserland(userland, environment) !== false && hasOrTells(node, programs, environment),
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

/** Whether the node is worth waiting for. False if it is offline and was never probed for the programs. */
export function isWorthWaitingFor(node: NodeEntry, { programs }: Requirement): boolean {
  return node.environments.some((environment) => hasOrTells(node, programs, environment))
}

/** Whether the environment has the programs, or its node is connected and will report whether it has them. */
function hasOrTells(
  { connected }: NodeEntry,
  programs: readonly string[],
  environment: Environment,
): boolean {
  return programs.every((program) => {
    const digest = toolDigestWithFallback(environment, program)
    return digest === undefined ? connected : digest !== null
  })
}

/** Returns the node's non-image environments for `system`. */
const hostsFrom = ({ environments }: NodeEntry, system: string): readonly Environment[] =>
  environments.filter((one) => one.system === system && one.isolation !== 'image')

export const lacksProgram = (
  programs: readonly string[],
  environment: Pick<Environment, 'tools'>,
): boolean => programs.some((program) => toolDigestWithFallback(environment, program) === null)

/** Whether `have` matches the base and all tools of `want`; undefined if some tool is not probed yet. */
export function satisfiesUserland(want: Userland, have: Userland): boolean | undefined {
  if (want.base !== have.base) return false
  let isKnown = true
  for (const tool in want.tools) {
    const found = toolDigestOf(have, tool)
    if (found === undefined) isKnown = false
    else if (found !== want.tools[tool]) return false
  }
  return isKnown ? true : undefined
}

/** Whether both userlands have the same base and the same tool digests. */
export function isEqualUserland(a: Userland, b: Userland): boolean {
  return satisfiesUserland(a, b) === true && satisfiesUserland(b, a) === true
}

/** Whether a request bound to `bound` can use a result built with `userland`. */
export function matchesBoundUserland(
  userland: Userland | null,
  bound: Userland | undefined,
): boolean {
  if (userland === null || bound === undefined) return true
  return satisfiesUserland(userland, bound) !== false
}

/** Whether the step's request can use a result built with `userland` for `system`. */
export function userlandSuitsStep(userland: Userland | null, system: string, step: Step): boolean {
  return matchesBoundUserland(userland, requiredUserlandsOf(step).get(system))
}

/** Returns the userland that the job uses in the environment; null for fetches and image builds. */
export function userlandOfJob(requirement: Requirement, environment: Environment): Userland | null {
  if (requirement.isFetch || environment.isolation === 'image') return null
  return (
    restrictUserlandTo({ base: environment.base, tools: environment.tools }, requirement.tools) ??
    null
  )
}

/** The fingerprint of fetches, which depend on no userland. */
const FETCH_FINGERPRINT = sha256('mesh builtin:fetch v1')

/** Returns the userland fingerprint that goes into the action. */
export function actionFingerprintOf(
  isFetch: boolean,
  environment: Parameters<typeof fingerprintOf>[0],
  tools: readonly string[],
): Digest {
  return (isFetch ? undefined : fingerprintOf(environment, tools)) ?? FETCH_FINGERPRINT
}

export function fingerprintOfUserland(system: string, userland: Userland | null): Digest {
  if (userland === null) return FETCH_FINGERPRINT
  return actionFingerprintOf(false, { system, ...userland }, Object.keys(userland.tools).toSorted())
}
