/** Decides whether a step's dependencies let it start. A step runs without an optional input whose step has failed. */
import { inputsOf } from '../../wire/jobs/derivation-inputs.ts'
import type { Derivation } from '../../wire/jobs/derivation.ts'
import { hasEndedBadly, type Step } from './model.ts'

const dispensable = new WeakMap<Derivation, ReadonlySet<string>>()

/** Returns the derivation without the named inputs. */
export function withoutInputs(derivation: Derivation, names: readonly string[]): Derivation {
  const left = new Set(names)
  const inputs = Object.entries(derivation.inputs).filter(([name]) => !left.has(name))
  return { ...derivation, inputs: Object.fromEntries(inputs) }
}

/** Whether the step uses the dependency only for optional inputs. */
export function canDoWithout({ derivation }: Step, dependency: Step): boolean {
  const { optional, inputs } = derivation
  if (optional === undefined) return false
  let names = dispensable.get(derivation)
  if (names === undefined) {
    const producersOf = (refs: readonly Derivation['inputs'][string][]): Set<string> =>
      new Set(refs.flatMap((input) => (input.kind === 'output' ? [input.derivation] : [])))
    names = producersOf(Object.values(inputs)).difference(
      producersOf(inputsOf(withoutInputs(derivation, optional))),
    )
    dispensable.set(derivation, names)
  }
  return names.has(dependency.derivation.name)
}

/** Whether a dependency that the step needs has failed, been skipped or been cancelled. */
export const hasFailedDependency = (step: Step): boolean =>
  step.dependencies.some((one) => hasEndedBadly(one) && !canDoWithout(step, one))

export const isAwaitedBy = (step: Step, dependency: Step): boolean =>
  dependency.phase !== 'done' && !(hasEndedBadly(dependency) && canDoWithout(step, dependency))

/** Whether the step waits for a dependency. Resumes the last search, so that a call per dependency is O(n) in total. */
export function waitsForDependency(step: Step): boolean {
  const { dependencies, awaitedIndex } = step
  for (let count = 0; count < dependencies.length; count += 1) {
    step.awaitedIndex = (awaitedIndex + count) % dependencies.length
    const dependency = dependencies[step.awaitedIndex]
    if (dependency !== undefined && isAwaitedBy(step, dependency)) return true
  }
  return false
}

/** Returns the names of the step's optional inputs whose steps have failed. */
export function missingInputsOf({
  derivation: { optional = [], inputs },
  request,
}: Step): string[] {
  return optional.filter((name) => {
    const input = inputs[name]
    const producer = input?.kind === 'output' ? request.steps.get(input.derivation) : undefined
    return producer !== undefined && hasEndedBadly(producer)
  })
}
