/** Which steps of a request run again when a person says so: what did not come to a good end, and what hangs on it. */
import { BUILTIN_FETCH } from '../../wire/jobs/derivation.ts'
import type { Request, Step } from './model.ts'

/**
 * Steps that ended badly among `derivation`, its dependencies and its dependents; all such steps if none is named. With
 * `rebind` also every step that is or was built with a userland: a request cannot be built half with one and half with
 * another.
 */
export function stepsToTryAgain(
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
    // A step that lacks another input as well stays as it is.
    const isHopeful = step.dependencies.every(
      (dependency) => chosen.has(dependency) || !hasEndedBadly(dependency),
    )
    if (chosen.has(step) || !hasEndedBadly(step) || !isHopeful) continue
    chosen.add(step)
    dependents.push(...step.dependents)
  }
  // In the order of the graph, so that replay and live agree.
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
