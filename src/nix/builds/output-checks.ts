/** Checks a Nix build's outputs against the derivation's reference and size restrictions. */
import { Attributes } from '../derivations/attributes.ts'
import { closureOf, type Closure } from '../archives/closure.ts'
import { fixedOutput } from '../derivations/derivation-hash.ts'
import type { NixDerivation } from '../derivations/derivation-text.ts'
import { parseNixPath } from '../encoding/store-path.ts'

/** Describes the first violation, if any. `known` must contain the outputs and their closures. */
export function findOutputViolation(derivation: NixDerivation, known: Closure): string | undefined {
  const attributes = new Attributes(derivation)
  return (
    findReferenceOfFixed(derivation, known) ??
    findCircle(derivation, known) ??
    findForbidden(derivation, attributes, known) ??
    findTooLarge(derivation, attributes, known)
  )
}

/** Nix computes the path of a fixed output as one without references. Guix registers them. */
function findReferenceOfFixed(derivation: NixDerivation, known: Closure): string | undefined {
  const path = fixedOutput(derivation)?.path ?? ''
  const [reference] = known.get(path)?.references ?? []
  if (reference === undefined || parseNixPath(path)?.nixStore !== '/nix/store') return undefined
  return `${path} refers to ${reference}, but a fixed output of Nix may refer to no store path`
}

/** Detects reference cycles between outputs, which could never be garbage-collected. */
function findCircle({ outputs }: NixDerivation, known: Closure): string | undefined {
  const paths = new Set(outputs.map(({ path }) => path))
  const namedBy = (path: string): string[] =>
    (known.get(path)?.references ?? []).filter((other) => other !== path && paths.has(other))
  for (const { path } of outputs) {
    const seen = new Set<string>()
    const pending = namedBy(path)
    for (let next = pending.pop(); next !== undefined; next = pending.pop()) {
      if (next === path) return `its outputs refer to each other in a circle: ${path}`
      if (seen.has(next)) continue
      seen.add(next)
      pending.push(...namedBy(next))
    }
  }
  return undefined
}

const RULES = [
  { name: 'allowedReferences', isWhole: false, isAllowed: true },
  { name: 'allowedRequisites', isWhole: true, isAllowed: true },
  { name: 'disallowedReferences', isWhole: false, isAllowed: false },
  { name: 'disallowedRequisites', isWhole: true, isAllowed: false },
] as const

/**
 * Checks `allowedReferences` and related attributes, which list store paths or output names. With structured attributes
 * they are per output, and an output counts among its own requisites.
 */
function findForbidden(
  { outputs }: NixDerivation,
  attributes: Attributes,
  known: Closure,
): string | undefined {
  const isOfEach = attributes.isStructured
  for (const { name, isWhole, isAllowed } of RULES)
    for (const { name: output, path } of outputs) {
      const value = attributes.wordsOf(...(isOfEach ? ['outputChecks', output] : []), name)
      if (value === undefined) continue
      const listed = new Set(
        value.map((word) => outputs.find((one) => one.name === word)?.path ?? word),
      )
      const unknown = [...listed].find((word) => parseNixPath(word) === undefined)
      if (unknown !== undefined)
        return `the ${name} of ${path} has ${JSON.stringify(unknown)}, which is no store path and none of its outputs (${outputs.map((one) => one.name).join(', ')})`
      const named = isWhole
        ? [...closureOf(known, [path]).keys()].filter((other) => isOfEach || other !== path)
        : (known.get(path)?.references ?? [])
      const bad = named.find((other) => listed.has(other) !== isAllowed)
      if (bad !== undefined) return `${path} refers to ${bad}, which its ${name} forbids`
    }
  return undefined
}

function findTooLarge(
  { outputs }: NixDerivation,
  attributes: Attributes,
  known: Closure,
): string | undefined {
  for (const { name: output, path } of outputs)
    for (const name of ['maxSize', 'maxClosureSize']) {
      const [most] = attributes.wordsOf('outputChecks', output, name) ?? []
      if (most === undefined) continue
      const counted = name === 'maxSize' ? [path] : [...closureOf(known, [path]).keys()]
      const bytes = counted.reduce((sum, one) => sum + (known.get(one)?.nar.sizeBytes ?? 0), 0)
      if (bytes > Number(most)) return `${path} comes to ${bytes} bytes, its ${name} is ${most}`
    }
  return undefined
}
