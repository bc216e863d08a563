/** Steps with their inputs as they are now. */
import { jobKey, resolveDerivation, type ResolvedDerivation } from '../../wire/jobs/derivation.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { Step } from './model.ts'

/** Undefined while an input is not made. */
export function resolveStep({ derivation, request }: Step): ResolvedDerivation | undefined {
  return resolveDerivation(derivation, (name, output) => request.steps.get(name)?.outputs?.[output])
}

/** Whether the step, as its inputs are now, is still what `key` stands for. */
export function isResolvedTo(step: Step, key: Digest): boolean {
  const resolved = resolveStep(step)
  return resolved !== undefined && jobKey(resolved) === key
}
