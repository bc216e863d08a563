/** Resolves a step's derivation against the current outputs of its dependencies. */
import {
  jobKey,
  MISSING_INPUTS_VARIABLE,
  type ResolvedDerivation,
} from '../../wire/jobs/derivation.ts'
import { resolveDerivation } from '../../wire/jobs/derivation-fields.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { Entry } from '../../wire/core/tree.ts'
import type { ReplacedInputs, Step } from './model.ts'
import { missingInputsOf, withoutInputs } from './dependencies.ts'

/** Returns undefined until all of the step's inputs are built. */
export function resolveStep(step: Step): ResolvedDerivation | undefined {
  const resolved = resolveAsSubmitted(step)
  return resolved && withReplacedInputs(resolved, step.replacedInputs)
}

export function withReplacedInputs(
  resolved: ResolvedDerivation,
  replaced: ReplacedInputs = [],
): ResolvedDerivation {
  if (replaced.length === 0) return resolved
  const others = new Map(replaced)
  const inputs = Object.entries(resolved.inputs).map(([name, entry]): [string, Entry] => [
    name,
    entry.kind === 'dir' ? { ...entry, ...others.get(entry.digest) } : entry,
  ])
  return { ...resolved, inputs: Object.fromEntries(inputs) }
}

/** Like `resolveStep`, but with the inputs that the derivation names, also where its job has others. */
export function resolveAsSubmitted(step: Step): ResolvedDerivation | undefined {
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
