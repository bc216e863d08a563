/**
 * Properties of environments beyond their userland: the strength of their isolation, and the machine that they run on.
 */
import { Isolation, type Environment } from '../../wire/jobs/environment.ts'

/** The feature of every environment that is not emulated, whatever the node reports. */
const NATIVE = 'native'

/** Whether the machine only acts as if it were of that system, or runs its virtual machines without KVM. */
export function isEmulated({
  machine,
  system,
  vm,
}: Pick<Environment, 'machine' | 'system' | 'vm'>): boolean {
  return (machine !== undefined && machine !== system) || vm?.isAccelerated === false
}

/** The system of the machine itself. */
export function machineOf({ machine, system }: Pick<Environment, 'machine' | 'system'>): string {
  return machine ?? system
}

export function hasFeature(environment: Environment, feature: string): boolean {
  if (feature === NATIVE) return !isEmulated(environment)
  return environment.features.includes(feature)
}

const strengthOf = ({ isolation, vm }: Environment): number =>
  vm === undefined ? Isolation.options.indexOf(isolation) : Isolation.options.length

export function isStronger(a: Environment, b: Environment): boolean {
  return strengthOf(a) > strengthOf(b)
}

/** The name of the strongest isolation among them; `none` where there is none. */
export function strongestOf(environments: readonly Environment[]): string {
  let strongest: Environment | undefined
  for (const environment of environments)
    if (strongest === undefined || isStronger(environment, strongest)) strongest = environment
  return strongest?.vm === undefined ? (strongest?.isolation ?? 'none') : 'vm'
}
