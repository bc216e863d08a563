/** Resolves a step's derivation against the current outputs of its dependencies. */
import {
  jobKey,
  MISSING_INPUTS_VARIABLE,
  resolveDerivation,
  type ResolvedDerivation,
} from '../../wire/jobs/derivation.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { Step } from './model.ts'
import { missingInputsOf, withoutInputs } from './dependencies.ts'

/** Returns undefined until all of the step's inputs are built. */
export function resolveStep(step: Step): ResolvedDerivation | undefined {
  const { derivation, request } = step
  const missing = missingInputsOf(step)
  const available =
    missing.length === 0
      ? derivation
      : {
          ...withoutInputs(derivation, missing),
          env: { ...derivation.env, [MISSING_INPUTS_VARIABLE]: String(missing.length) },
        }
  return resolveDerivation(available, (name, output) => request.steps.get(name)?.outputs?.[output])
}

/** Whether the step's current inputs still produce the job key `key`. */
export function resolvesToJobKey(step: Step, key: Digest): boolean {
  const resolved = resolveStep(step)
  return resolved !== undefined && jobKey(resolved) === key
}
