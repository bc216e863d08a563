/**
 * Determines which systems a job may run on, and whether it uses an image on each. Image use can vary by system and by
 * machine, so a job's needs depend on the environment being checked.
 */
import { hostSystemsOf, imageFor, type Derivation } from '../../wire/jobs/derivation.ts'
import {
  isOpenTo,
  type Environment,
  type VmKernelRequirement,
} from '../../wire/jobs/environment.ts'
import { nativeSystemOf } from './isolation.ts'
import type { JobTargetSystem } from '../state/requirement.ts'

/** The part of a requirement that says where the job may run. */
export interface PlacementConstraints {
  /** Systems that the job can run on; `any` matches all. */
  readonly hosts: readonly string[]
  readonly sealed: boolean
  readonly users?: readonly string[] | undefined
  readonly places: readonly JobTargetSystem[]
  readonly machine?: string | undefined
  readonly isFetch?: boolean
  readonly vm?: VmKernelRequirement | undefined
}

/** A placeholder machine type that matches no machine-specific image, used to look up the default image. */
export const ANY_MACHINE = ''

/** Returns the derivation's systems with their image use, sorted; empty if it never uses an image. */
export function imageUseBySystem(
  derivation: Pick<Derivation, 'hosts' | 'system' | 'variants' | 'image'>,
): JobTargetSystem[] {
  const isImageAt = (system: string, machine: string): boolean =>
    imageFor(derivation, { system, machine }).length > 0
  const places: JobTargetSystem[] = []
  for (const system of hostSystemsOf(derivation)) {
    const image = isImageAt(system, ANY_MACHINE)
    places.push({ system, image })
    for (const { host, machine } of derivation.variants)
      if (host === system && machine !== undefined && isImageAt(system, machine) !== image)
        places.push({ system, machine, image: !image })
  }
  return places.some(({ image }) => image) ? places.toSorted(byName) : []
}

function byName(a: JobTargetSystem, b: JobTargetSystem): number {
  const [left, right] = [a, b].map(({ system, machine }) => `${system} ${machine ?? ''}`)
  return left === right ? 0 : (left ?? '') < (right ?? '') ? -1 : 1
}

/** Whether the job uses an image in this environment. For an unsupported system: whether it uses one anywhere. */
function needsImage({ places }: PlacementConstraints, environment: Environment): boolean {
  if (places.length === 0) return false
  const fitting = places.filter(({ system }) => system === environment.system)
  const place =
    fitting.find(({ machine }) => machine === nativeSystemOf(environment)) ??
    fitting.find(({ machine }) => machine === undefined)
  return place?.image ?? places.some(({ image }) => image)
}

export function matchesSystem(
  { hosts, machine }: PlacementConstraints,
  environment: Pick<Environment, 'system' | 'machine'>,
): boolean {
  if (machine !== undefined && machine !== nativeSystemOf(environment)) return false
  return hosts.includes('any') || hosts.includes(environment.system)
}

export function hasRequiredVmKernel(
  { vm: need }: PlacementConstraints,
  { vm }: Environment,
): boolean {
  if (need === undefined || need === 'brought') return true
  return need === 'own' ? vm?.kernel !== undefined : vm?.kernel === need
}

/**
 * Whether the environment has the isolation that the job requires. Image jobs and image environments match only each
 * other. So do VM jobs and VM environments, except that a fetch, which runs no program, may use either.
 */
export function matchesIsolation(placed: PlacementConstraints, environment: Environment): boolean {
  if ((placed.vm === undefined) !== (environment.vm === undefined) && placed.isFetch !== true)
    return false
  if (needsImage(placed, environment)) return environment.isolation === 'image'
  if (environment.isolation === 'image') return false
  if (environment.isolation !== 'host') return true
  return !placed.sealed && (placed.isFetch === true || isOpenTo(environment, placed.users))
}

export function matchesEnvironment(
  placed: PlacementConstraints,
  environment: Environment,
): boolean {
  return (
    matchesSystem(placed, environment) &&
    matchesIsolation(placed, environment) &&
    hasRequiredVmKernel(placed, environment)
  )
}

/** Describes the isolation that the job requires in these environments; undefined if any will do. */
export function requiredIsolationText(
  placed: PlacementConstraints,
  environments: readonly Environment[],
): string | undefined {
  if (placed.vm !== undefined) return 'vm'
  const isAnyImage =
    environments.length === 0
      ? placed.places.some(({ image }) => image)
      : environments.some((environment) => needsImage(placed, environment))
  const isAnyHost = environments.some((environment) => !needsImage(placed, environment))
  const wanted = [
    ...(placed.sealed && (isAnyHost || !isAnyImage) ? ['namespace'] : []),
    ...(isAnyImage ? ['image'] : []),
  ]
  return wanted.length === 0 ? undefined : wanted.join(' or ')
}
