/** What the derivations of a graph take from each other. Pure. */
import { inputsOf, type WithInputs } from '../wire/jobs/derivation-inputs.ts'
import type { Needs } from './spans.ts'

type Input = { readonly kind: 'entry' } | { readonly kind: 'output'; readonly derivation: string }
interface Named extends WithInputs<Input> {
  readonly name: string
}

/** Names of derivations by the name of what takes something from them. */
export function needsOf({ derivations }: { readonly derivations: readonly Named[] }): Needs {
  return new Map(
    derivations.map((derivation) => {
      const names = inputsOf(derivation).flatMap((input) =>
        input.kind === 'output' ? [input.derivation] : [],
      )
      return [derivation.name, [...new Set(names)]]
    }),
  )
}
