/**
 * The userlands that requests are built with: for each system that of the first thing that was made for it, so that
 * objects of two userlands never meet.
 */
import assert from 'node:assert/strict'
import type { Userland } from '../../wire/jobs/environment.ts'
import type { Ledger } from '../state/ledger.ts'
import type { Step } from '../state/model.ts'
import { fitsBinding, mergeUserlands, sameUserland } from '../match/userlands.ts'

/** The steps wait for something that is made with `userland`: from now on everything else of their requests is, too. */
export function bind(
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
