/** Resolves a step's derivation against the current outputs of its dependencies. */
import { jobKey, resolveDerivation, type ResolvedDerivation } from '../../wire/jobs/derivation.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { Step } from './model.ts'

/** Returns undefined until all of the step's inputs are built. */
export function resolveStep({ derivation, request }: Step): ResolvedDerivation | undefined {
  return resolveDerivation(derivation, (name, output) => request.steps.get(name)?.outputs?.[output])
}

/** Whether the step's current inputs still produce the job key `key`. */
export function resolvesToJobKey(step: Step, key: Digest): boolean {
  const resolved = resolveStep(step)
  return resolved !== undefined && jobKey(resolved) === key
}
