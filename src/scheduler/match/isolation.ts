/** Queries on an environment's isolation level, features and emulation. */
import { Isolation, type Environment } from '../../wire/jobs/environment.ts'

/** A feature that every non-emulated environment has implicitly. */
const NATIVE = 'native'

/** Whether the environment emulates another system, or runs virtual machines without KVM. */
export function isEmulated({
  machine,
  system,
  vm,
}: Pick<Environment, 'machine' | 'system' | 'vm'>): boolean {
  return (machine !== undefined && machine !== system) || vm?.isAccelerated === false
}

export function nativeSystemOf({
  machine,
  system,
}: Pick<Environment, 'machine' | 'system'>): string {
  return machine ?? system
}

export function hasFeature(environment: Environment, feature: string): boolean {
  if (feature === NATIVE) return !isEmulated(environment)
  return environment.features.includes(feature)
}

const strengthOf = ({ isolation, vm }: Environment): number =>
  vm === undefined ? Isolation.options.indexOf(isolation) : Isolation.options.length

export function hasStrongerIsolation(a: Environment, b: Environment): boolean {
  return strengthOf(a) > strengthOf(b)
}

/** Returns the name of the strongest isolation among the environments, or `none` for an empty list. */
export function strongestIsolationOf(environments: readonly Environment[]): string {
  let strongest: Environment | undefined
  for (const environment of environments)
    if (strongest === undefined || hasStrongerIsolation(environment, strongest))
      strongest = environment
  return strongest?.vm === undefined ? (strongest?.isolation ?? 'none') : 'vm'
}
