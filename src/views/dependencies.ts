/** Extracts the dependency edges of a graph. */
import { inputsOf, type DerivationWithInputs } from '../wire/jobs/derivation-inputs.ts'
import type { DependencyMap } from './spans.ts'

type Input = { readonly kind: 'entry' } | { readonly kind: 'output'; readonly derivation: string }
interface Named extends DerivationWithInputs<Input> {
  readonly name: string
}

export function dependencyMapOf({
  derivations,
}: {
  readonly derivations: readonly Named[]
}): DependencyMap {
  return new Map(
    derivations.map((derivation) => {
      const names = inputsOf(derivation).flatMap((input) =>
        input.kind === 'output' ? [input.derivation] : [],
      )
      return [derivation.name, [...new Set(names)]]
    }),
  )
}
