/**
 * Deep equality of environments. Nodes resend them in every report, and the scheduler keeps the old objects if nothing
 * changed, because caches are keyed by object identity.
 */
import { sameLists } from '../../base/same-lists.ts'
import type { Environment } from '../../wire/jobs/environment.ts'
import { isEqualUserland } from './userlands.ts'

/** One comparator per field, so adding a field to `Environment` without one is a compile error. */
const FIELDS: Record<keyof Environment, (a: Environment, b: Environment) => boolean> = {
  system: (a, b) => a.system === b.system,
  machine: (a, b) => a.machine === b.machine,
  isolation: (a, b) => a.isolation === b.isolation,
  onlyFor: (a, b) => a.onlyFor === b.onlyFor,
  label: (a, b) => a.label === b.label,
  base: (a, b) => a.base === b.base,
  tools: isEqualUserland,
  features: (a, b) => sameLists(a.features, b.features),
  vm: (a, b) => a.vm?.isAccelerated === b.vm?.isAccelerated && a.vm?.kernel === b.vm?.kernel,
  images: (a, b) =>
    a.images === undefined || b.images === undefined
      ? a.images === b.images
      : sameLists(a.images, b.images, (x, y) => x.name === y.name && x.digest === y.digest),
}
const COMPARISONS = Object.values(FIELDS)

export function sameEnvironments(a: readonly Environment[], b: readonly Environment[]): boolean {
  return sameLists(
    a,
    b,
    (one, other) => one === other || COMPARISONS.every((isSame) => isSame(one, other)),
  )
}
