/** The feature and the variable that accompany a job's VM or required extensions. They are part of cache keys. Pure. */
import { MeshError } from '../../base/errors.ts'
import { requiredExtensionNames, type Extensible } from '../core/extensions.ts'
import { FEATURES_MAX, type Derivation } from './derivation.ts'
import { extensionFeature } from './job-extensions.ts'

type Guardable = Pick<Derivation, 'needs' | 'env'>
interface Guarded extends Extensible {
  readonly vm?: unknown
}

/**
 * No worker has a guard's feature, so a job that has lost the field does not run, and the guard's variable prevents a
 * cache hit. A node that sees the field ignores both.
 */
interface Guard {
  readonly feature: string
  readonly variable: string
  /** What a job with the field needs, for messages. */
  readonly need: string
  readonly hasField: (job: Guarded) => boolean
}

const VM_GUARD: Guard = {
  feature: 'newer-mesh-for-vm',
  variable: 'mesh_needs_vm',
  need: 'a virtual machine',
  hasField: ({ vm }) => vm !== undefined,
}
const EXTENSIONS_GUARD: Guard = {
  feature: 'newer-mesh-for-extensions',
  variable: 'mesh_needs_extensions',
  need: 'an extension',
  hasField: (job) => requiredExtensionNames(job).length > 0,
}
const GUARDS = [VM_GUARD, EXTENSIONS_GUARD]

/** Makes a derivation run in a VM. */
export function inVirtualMachine<D extends Guardable, V>(derivation: D, vm: V): D & { vm: V } {
  const { needs, env } = derivation
  const guarded = [...new Set([...needs.features, VM_GUARD.feature])]
  const features = guarded.length > FEATURES_MAX ? needs.features : guarded
  return {
    ...derivation,
    vm,
    needs: { ...needs, features },
    env: { ...env, [VM_GUARD.variable]: '1' },
  }
}

/** Keeps a derivation from the nodes that do not know its required extensions. Idempotent. Throws MESH0211. */
export function guardExtensions<D extends Guardable & Extensible & { readonly name: string }>(
  derivation: D,
): D {
  const names = requiredExtensionNames(derivation)
  if (names.length === 0) return derivation
  const { name, needs, env } = derivation
  const features = [
    ...new Set([...needs.features, EXTENSIONS_GUARD.feature, ...names.map(extensionFeature)]),
  ]
  if (features.length > FEATURES_MAX)
    throw new MeshError(
      'MESH0211',
      `derivation "${name}" has ${features.length} features with those of its extensions, the limit is ${FEATURES_MAX}`,
    )
  return {
    ...derivation,
    needs: { ...needs, features },
    env: { ...env, [EXTENSIONS_GUARD.variable]: '1' },
  }
}

/** Whether the feature only guards a field that the job has, so that a worker need not offer it. */
export const isGuardFeature = (job: Guarded, feature: string): boolean =>
  GUARDS.some((guard) => guard.feature === feature && guard.hasField(job))

export const isGuardVariable = (name: string): boolean =>
  GUARDS.some(({ variable }) => variable === name)

/** Returns `env` without the variables that guard the job's fields. */
export function withoutGuardVariables(job: Guarded, env: Record<string, string>): typeof env {
  const hidden = GUARDS.filter((guard) => guard.hasField(job)).map(({ variable }) => variable)
  if (hidden.length === 0) return env
  return Object.fromEntries(Object.entries(env).filter(([name]) => !hidden.includes(name)))
}
