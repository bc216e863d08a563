/** Selects the steps to rerun for `mesh retry`. */
import { BUILTIN_FETCH } from '../../wire/jobs/derivation.ts'
import { hasEndedBadly, lacksPieces, type Request, type Step } from './model.ts'
import { canDoWithout } from './dependencies.ts'

/**
 * Returns the unsuccessful steps among `derivation`, its dependencies and its dependents, or all unsuccessful steps if
 * none is named. Incomplete dependents run again too. With `rebind`, also returns every step built with a userland, since a request cannot mix two.
 */
export function stepsToRetry(
  request: Request,
  derivation: string | undefined,
  rebind: boolean,
): Step[] {
  if (lacksPieces(request)) return []
  if (rebind) return [...request.steps.values()].filter(isOfUserland)
  const named = derivation === undefined ? undefined : request.steps.get(derivation)
  const chosen = new Set<Step>()
  const open: Step[] = named === undefined ? [...request.steps.values()] : [named]
  for (let step = open.pop(); step !== undefined; step = open.pop()) {
    if (chosen.has(step) || !hasEndedBadly(step)) continue
    chosen.add(step)
    open.push(...step.dependencies)
  }
  // Set iteration also visits elements added during the loop.
  for (const retried of chosen)
    for (const step of retried.dependents) {
      if (chosen.has(step) || !(hasEndedBadly(step) || step.isIncomplete)) continue
      // Do not retry a dependent that needs another unsuccessful input.
      const isHopeful = step.dependencies.every(
        (one) => chosen.has(one) || !hasEndedBadly(one) || canDoWithout(step, one),
      )
      if (isHopeful) chosen.add(step)
    }
  // Use graph order, so that replay gives the same result.
  return [...request.steps.values()].filter((step) => chosen.has(step))
}

function isOfUserland(step: Step): boolean {
  if (step.isIndependent) return false
  if (hasEndedBadly(step)) return true
  return step.derivation.builder !== BUILTIN_FETCH && step.phase !== 'blocked'
}
