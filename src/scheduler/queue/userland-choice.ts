/**
 * Chooses a userland that can build a whole request. The first job binds the request to one userland per system, and a
 * bad choice could leave a later job with no large enough node. The first job is therefore restricted to userlands that
 * can also build the rest.
 */
import { BUILTIN_FETCH, hostSystemsOf, imageFor } from '../../wire/jobs/derivation.ts'
import { toolDigestOf, type Environment, type Userland } from '../../wire/jobs/environment.ts'
import type { NodePlacementIndex } from '../nodes/node-placement-index.ts'
import { environmentFitOf } from '../match/match.ts'
import type { Request, Step } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import {
  anyNodeOfProfile,
  requiredResourcesOf,
  type NodeProfile,
  type IndexedNode,
} from '../nodes/kinds.ts'
import type { Requirement } from '../state/requirement.ts'
import { matchesBoundUserland, isWorthWaitingFor } from '../match/userlands.ts'
import { makeRequirement, requirementOf, withoutBoundUserlands } from '../match/requirements.ts'
import { toolsOf } from '../match/tools.ts'

/** Maximum number of distinct requirements considered per request; later ones are ignored. */
const REQUIREMENTS_MAX = 64
const TOOLS_MAX = 64

interface Needs {
  readonly tools: Set<string>
  /** Distinct requirements, keyed by the derivation fields that determine them. */
  readonly requirements: Map<string, Requirement>
}

/** The needs of the first `stepCount` steps of a request, by system. An open request gets more steps. */
interface Gathered {
  stepCount: number
  readonly bySystem: Map<string, Needs>
}

interface Offer {
  readonly userland: Userland
  /** Total CPUs of the connected nodes with this userland. */
  cpus: number
  /** How many of the requirements a known node with this userland meets. */
  metCount: number
}

interface Choice {
  /** Userlands that can build the whole request, most CPUs first. */
  readonly able: readonly Offer[]
  /** Whether some offered userland cannot build the whole request. */
  readonly isNarrow: boolean
}

export class UserlandChoice {
  readonly #placementIndex: NodePlacementIndex
  readonly #needs = new WeakMap<Request, Gathered>()
  /** Cached choices per request and system; valid until the node profiles or the step count change. */
  readonly #found = new WeakMap<
    Request,
    { readonly version: number; readonly size: number; readonly choices: Map<string, Choice> }
  >()

  constructor(placementIndex: NodePlacementIndex) {
    this.#placementIndex = placementIndex
  }

  /** Whether the userland can build the whole request on known nodes. Also true if no userland can. */
  suits(request: Request, system: string, userland: Userland): boolean {
    const { able, isNarrow } = this.#choiceFor(request, system)
    if (able.length === 0 || !isNarrow) return true
    return able.some((offer) => matchesBoundUserland(userland, offer.userland))
  }

  /** Whether known nodes can build all of the request with some userland of the system. */
  isAble(request: Request, system: string): boolean {
    return this.#choiceFor(request, system).able.length > 0
  }

  /** If needed, restricts the requirement to a userland that can build every step of the first waiting request. */
  narrow(requirement: Requirement, waiters: Iterable<Step>): Requirement {
    const system = requirement.hosts.length === 1 ? requirement.hosts[0] : undefined
    if (system === undefined || requirement.isFetch) return requirement
    if (requirement.bindings.has(system) || requirement.places.length > 0) return requirement
    for (const { request, isIndependent } of waiters) {
      if (isIndependent) continue
      const {
        able: [best],
        isNarrow,
      } = this.#choiceFor(request, system)
      if (best === undefined || !isNarrow) continue
      const { bindings, key: _key, ...fields } = requirement
      return makeRequirement(fields, new Map([...bindings, [system, best.userland]]))
    }
    return requirement
  }

  #choiceFor(request: Request, system: string): Choice {
    this.#placementIndex.catchUp()
    const { version } = this.#placementIndex
    let found = this.#found.get(request)
    const { size } = request.steps
    if (found?.version !== version || found.size !== size) {
      found = { version, size, choices: new Map() }
      this.#found.set(request, found)
    }
    const choice = found.choices.getOrInsertComputed(system, () => this.#judge(request, system))
    return choice
  }

  #judge(request: Request, system: string): Choice {
    const needs = this.#needsOf(request).get(system)
    if (needs === undefined) return { able: [], isNarrow: false }
    const tools = [...needs.tools].toSorted()
    const offers = new Map<string, Offer>()
    const byProfile: { profile: NodeProfile; environment: Environment; offer: Offer }[] = []
    for (const profile of this.#placementIndex.all) {
      for (const environment of anyNodeOfProfile(profile)?.node.environments ?? []) {
        if (environment.system !== system || environment.isolation === 'image') continue
        const userland = userlandWith(environment, tools)
        const key = JSON.stringify(userland)
        const offer = offers.getOrInsertComputed(key, () => ({ userland, cpus: 0, metCount: 0 }))
        byProfile.push({ profile, environment, offer })
      }
    }
    let count = 0
    for (const requirement of needs.requirements.values()) {
      const able = new Set<Offer>()
      for (const { profile, environment, offer } of byProfile)
        if (!able.has(offer) && this.#isMet(requirement, profile, environment)) able.add(offer)
      for (const offer of able) offer.metCount += 1
      // Ignore a requirement that no node meets, since it does not help to choose between userlands.
      if (able.size > 0) count += 1
    }
    const able = [...offers.values()].filter(({ metCount }) => metCount === count)
    const isNarrow = able.length < offers.size
    if (!isNarrow) return { able, isNarrow }
    for (const { profile, offer } of byProfile) offer.cpus += cpusOf(profile)
    return { able: able.toSorted((a, b) => b.cpus - a.cpus), isNarrow }
  }

  #isMet(requirement: Requirement, profile: NodeProfile, environment: Environment): boolean {
    const node = anyNodeOfProfile(profile)?.node
    if (node === undefined) return false
    // A relay's environments belong to different machines, so check each separately.
    const alone = (one: NodeEntry): NodeEntry => ({ ...one, environments: [environment] })
    const fit =
      node.bundle === undefined
        ? this.#placementIndex.fitOfProfile(requirement, profile)
        : environmentFitOf(requirement, alone(node))
    if (fit?.isPossible !== true) return false
    const serves = (indexedNode: IndexedNode): boolean =>
      isWorthWaitingFor(alone(indexedNode.node), requirement)
    for (const { capacityIndex } of profile.kinds.values())
      if (capacityIndex.some(requiredResourcesOf(requirement), 1, serves).length > 0) return true
    return false
  }

  #needsOf(request: Request): ReadonlyMap<string, Needs> {
    const gathered = this.#needs.get(request) ?? {
      stepCount: 0,
      bySystem: new Map<string, Needs>(),
    }
    this.#needs.set(request, gathered)
    const { bySystem } = gathered
    if (gathered.stepCount === request.steps.size) return bySystem
    for (const step of request.steps.loaded()) {
      if (step.index < gathered.stepCount || step.isIndependent) continue
      const { derivation } = step
      const [system, other] = hostSystemsOf(derivation)
      if (system === undefined || other !== undefined || derivation.builder === BUILTIN_FETCH)
        continue
      if (imageFor(derivation, { system, machine: system }).length > 0) continue
      const needs: Needs = bySystem.get(system) ?? { tools: new Set(), requirements: new Map() }
      bySystem.set(system, needs)
      const { tools: toolsHere, requirements: here } = needs
      const own = toolsOf(derivation)
      for (const tool of [...derivation.tools, ...own])
        if (toolsHere.size < TOOLS_MAX) toolsHere.add(tool)
      // Most derivations in a request have the same needs, so compute each distinct requirement once.
      const { cpus, memoryBytes, diskBytes, features } = derivation.needs
      const key = `${cpus.min} ${memoryBytes} ${diskBytes} ${features.join()} ${derivation.sealed} ${derivation.vm !== undefined} ${derivation.tools.join()} ${own.join()}`
      if (here.size < REQUIREMENTS_MAX && !here.has(key))
        here.set(key, withoutBoundUserlands(requirementOf([step])))
    }
    gathered.stepCount = request.steps.size
    return bySystem
  }
}

function cpusOf(profile: NodeProfile): number {
  let cpus = 0
  for (const { capacityIndex } of profile.kinds.values())
    for (const { node } of capacityIndex.some(
      { cpus: 1, memoryBytes: 0, diskBytes: 0 },
      capacityIndex.size,
    ))
      if (node.connected) cpus += node.capacity.cpus
  return cpus
}

/** The environment's userland with those of `tools` that its node has reported. */
function userlandWith(environment: Environment, tools: readonly string[]): Userland {
  const known: Userland['tools'] = {}
  for (const tool of tools) {
    const digest = toolDigestOf(environment, tool)
    if (digest !== undefined) known[tool] = digest
  }
  return { base: environment.base, tools: known }
}
