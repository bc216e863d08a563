/** Computes a job's requirement from the steps that wait for it. */
import { BoundedMap } from '../../base/bounded-map.ts'
import type { VmKernelRequirement, Userland } from '../../wire/jobs/environment.ts'
import { hostSystemsOf, BUILTIN_FETCH } from '../../wire/jobs/derivation.ts'
import { JOB_USERS_MAX } from '../../wire/work/work-messages.ts'
import { imageUseBySystem } from './job-places.ts'
import { verificationSystemOf, verificationMachineOf } from '../state/verification-history.ts'
import { mergeUserlands } from './userlands.ts'
import { RequirementCache } from './requirement-cache.ts'
import type { Requirement } from '../state/requirement.ts'
import { cpuRangeOfSteps } from '../state/cpu-range.ts'
import { requiredUserlandsOf, isAttemptLive, type Step } from '../state/model.ts'
import { declaredToolsOf, toolsOf } from './tools.ts'
import { isGuardFeature } from '../../wire/jobs/field-guards.ts'
import { exactSandboxFeatures } from '../../wire/jobs/sandbox-revision.ts'
import { verificationSandboxOf } from './sandboxes.ts'

const recent = new RequirementCache((step) => requirementOfAll([step]))

/** Returns the combined requirement of `waiters`, taking the maximum of each resource. */
export function requirementOf(waiters: Iterable<Step>): Requirement {
  const steps = [...waiters]
  const only = steps.length === 1 ? steps[0] : undefined
  return only === undefined ? requirementOfAll(steps) : recent.of(only)
}

/** Computes the requirement uncached. The cache in requirement-cache.ts must compare every step field read here. */
function requirementOfAll(steps: readonly Step[]): Requirement {
  let first: Step | undefined
  let memoryBytes = 0
  let diskBytes = 0
  const features = new Set<string>()
  const bindings = new Map<string, Userland>()
  const { min: cpusMin, max: cpusMax } = cpuRangeOfSteps(steps)
  for (const step of steps) {
    first ??= step
    const { needs } = step.derivation
    memoryBytes = Math.max(memoryBytes, needs.memoryBytes, step.job?.memoryFloorBytes ?? 0)
    diskBytes = Math.max(diskBytes, needs.diskBytes)
    for (const feature of needs.features) features.add(feature)
    if (step.derivation.builder === BUILTIN_FETCH) continue
    for (const [system, userland] of requiredUserlandsOf(step))
      bindings.set(system, mergeUserlands(bindings.get(system), userland))
  }
  if (first === undefined) throw new Error('a job that is matched has a waiter')
  const { derivation } = first
  const isFetch = derivation.builder === BUILTIN_FETCH
  const machine = first.job === undefined ? undefined : verificationMachineOf(first.job)
  for (const feature of features) if (isGuardFeature(derivation, feature)) features.delete(feature)
  for (const feature of exactSandboxFeatures(first.job && verificationSandboxOf(first.job)))
    features.add(feature)
  const vm = isFetch ? undefined : kernelFor(first)
  const fields = {
    hosts: isFetch ? ['any'] : hostsFor(first),
    isFetch,
    sealed: derivation.sealed && !isFetch,
    ...(derivation.sealed || isFetch ? {} : { users: usersOf(steps) }),
    features: [...features].toSorted(),
    tools: isFetch ? [] : toolsOf(derivation),
    programs: isFetch ? [] : declaredToolsOf(derivation),
    cpusMin,
    cpusMax,
    memoryBytes,
    diskBytes,
    places: isFetch ? [] : imageUseBySystem(derivation),
    ...(machine === undefined ? {} : { machine }),
    ...(vm === undefined ? {} : { vm }),
  }
  return makeRequirement(fields, bindings)
}

export const usersOf = (steps: Iterable<Step>): string[] =>
  [...new Set(Array.from(steps, ({ request }) => request.wire.user))]
    .slice(0, JOB_USERS_MAX)
    .toSorted()

/** Maximum number of cached memory variants per requirement; the oldest is evicted. */
const AMOUNTS_MAX = 32
/** Cache for `withMemory`. Memory estimates are rounded, so there are few distinct amounts. */
const byMemory = new WeakMap<Requirement, BoundedMap<number, Requirement>>()

export function withMemory(requirement: Requirement, memoryBytes: number): Requirement {
  if (memoryBytes === requirement.memoryBytes) return requirement
  const known = byMemory.get(requirement)?.get(memoryBytes)
  if (known !== undefined) return known
  const { bindings, key: _key, ...fields } = requirement
  const made = makeRequirement({ ...fields, memoryBytes }, bindings)
  const amounts = byMemory.get(requirement) ?? new BoundedMap<number, Requirement>(AMOUNTS_MAX)
  amounts.setNewest(memoryBytes, made)
  byMemory.set(requirement, amounts)
  return made
}

export function withPrograms(requirement: Requirement, programs: readonly string[]): Requirement {
  if (requirement.isFetch || programs.every((program) => requirement.programs.includes(program)))
    return requirement
  const all = new Set([...requirement.programs, ...programs])
  const { bindings, key: _key, ...fields } = requirement
  return makeRequirement({ ...fields, programs: [...all].toSorted() }, bindings)
}

export function withSandbox(
  { bindings, key: _key, ...fields }: Requirement,
  revision: number,
): Requirement {
  const features = new Set([...fields.features, ...exactSandboxFeatures(revision)])
  return makeRequirement({ ...fields, features: [...features].toSorted() }, bindings)
}

export function withoutBoundUserlands({
  bindings: _bindings,
  key: _key,
  ...fields
}: Requirement): Requirement {
  return makeRequirement(fields, new Map())
}

/** Builds a requirement and its key. Empty lists are left out of the key, as in messages. */
export function makeRequirement(
  fields: Omit<Requirement, 'bindings' | 'key'>,
  bindings: Requirement['bindings'],
): Requirement {
  const sorted = [...bindings].toSorted(([a], [b]) => (a < b ? -1 : 1))
  const { places, programs, ...plain } = fields
  const named = {
    ...plain,
    ...(places.length === 0 ? {} : { places }),
    ...(programs.length === 0 ? {} : { programs }),
  }
  return { ...fields, bindings, key: JSON.stringify([named, sorted]) }
}

/** Returns the VM kernel that the step needs. Verification builds all use the kernel of the first attempt. */
function kernelFor({ derivation: { vm }, job }: Step): VmKernelRequirement | undefined {
  if (vm === undefined) return undefined
  if (vm.kernel !== undefined) return 'brought'
  const compared = job?.attempts.find(
    (attempt) => job.votesWanted > 1 && (isAttemptLive(attempt) || attempt.state === 'done'),
  )
  return compared?.kernel ?? 'own'
}

/** Returns the systems that the step may run on. Verification builds all use the system of the first attempt. */
function hostsFor({ derivation, job }: Step): readonly string[] {
  const system = job === undefined ? undefined : verificationSystemOf(job)
  return system === undefined ? hostSystemsOf(derivation) : [system]
}
