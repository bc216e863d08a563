/** Binds a request to the userland of its first build on each system, so that outputs of different userlands are never mixed. */
import assert from 'node:assert/strict'
import type { Userland } from '../../wire/jobs/environment.ts'
import type { Ledger } from '../state/ledger.ts'
import type { Step } from '../state/model.ts'
import { fitsBinding, mergeUserlands, sameUserland } from '../match/userlands.ts'

export function bindUserland(
  ledger: Ledger,
  steps: Iterable<Step>,
  system: string,
  userland: Userland | null,
): void {
  if (userland === null) return
  for (const { request, isIndependent } of steps) {
    if (isIndependent) continue
    const bound = request.bindings.get(system)
    if (bound !== undefined && sameUserland(userland, bound) === true) continue
    assert(fitsBinding(userland, bound), `${request.wire.id} is bound to another userland`)
    const merged = mergeUserlands(bound, userland)
    ledger.fact({ type: 'bound', request: request.wire.id, system, userland: merged })
  }
}
