/** Binds a request to the userland of its first build on each system, so that outputs of different userlands are never mixed. */
import assert from 'node:assert/strict'
import type { Userland } from '../../wire/jobs/environment.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { Step } from '../state/model.ts'
import { matchesBoundUserland, mergeUserlands, satisfiesUserland } from '../match/userlands.ts'

export function bindUserland(
  context: SchedulerContext,
  steps: Iterable<Step>,
  system: string,
  userland: Userland | null,
): void {
  if (userland === null) return
  for (const { request, isIndependent } of steps) {
    if (isIndependent) continue
    const bound = request.bindings.get(system)
    if (bound !== undefined && satisfiesUserland(userland, bound) === true) continue
    assert(matchesBoundUserland(userland, bound), `${request.wire.id} is bound to another userland`)
    const merged = mergeUserlands(bound, userland)
    context.fact({ type: 'bound', request: request.wire.id, system, userland: merged })
  }
}
