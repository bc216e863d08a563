/** Selects the steps to rerun for `mesh retry`. */
import { BUILTIN_FETCH } from '../../wire/jobs/derivation.ts'
import type { Request, Step } from './model.ts'

/**
 * Returns the unsuccessful steps among `derivation`, its dependencies and its dependents, or all unsuccessful steps if
 * none is named. With `rebind`, also returns every step built with a userland, since a request cannot mix two.
 */
export function stepsToRetry(
  request: Request,
  derivation: string | undefined,
  rebind: boolean,
): Step[] {
  if (rebind) return [...request.steps.values()].filter(isOfUserland)
  const named = derivation === undefined ? undefined : request.steps.get(derivation)
  const chosen = new Set<Step>()
  const open: Step[] = named === undefined ? [...request.steps.values()] : [named]
  for (let step = open.pop(); step !== undefined; step = open.pop()) {
    if (chosen.has(step) || !hasEndedBadly(step)) continue
    chosen.add(step)
    open.push(...step.dependencies)
  }
  const dependents = [...chosen].flatMap((step) => step.dependents)
  for (let step = dependents.pop(); step !== undefined; step = dependents.pop()) {
    // Do not retry a dependent that has another unsuccessful input.
    const isHopeful = step.dependencies.every(
      (dependency) => chosen.has(dependency) || !hasEndedBadly(dependency),
    )
    if (chosen.has(step) || !hasEndedBadly(step) || !isHopeful) continue
    chosen.add(step)
    dependents.push(...step.dependents)
  }
  // Use graph order, so that replay gives the same result.
  return [...request.steps.values()].filter((step) => chosen.has(step))
}

function hasEndedBadly({ phase }: Step): boolean {
  return phase === 'failed' || phase === 'cancelled' || phase === 'skipped'
}

function isOfUserland(step: Step): boolean {
  if (step.isIndependent) return false
  if (hasEndedBadly(step)) return true
  return step.derivation.builder !== BUILTIN_FETCH && step.phase !== 'blocked'
}
