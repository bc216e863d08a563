/** Seeds a scheduler's job estimates. */
import type { Derivation } from '../../src/wire/jobs/derivation.ts'
import type { Scheduler } from '../../src/scheduler/scheduler.ts'

/** Records `count` runs of each derivation, each taking `durationMs` on a machine of speed 1. */
export function teach(
  world: { readonly scheduler: Scheduler },
  derivations: readonly Derivation[],
  durationMs: number,
  options: { readonly count?: number; readonly memoryBytes?: number } = {},
): void {
  for (const derivation of derivations)
    for (let at = 0; at < (options.count ?? 3); at += 1)
      world.scheduler.state.estimates.learn([derivation], {
        kind: 'done',
        durationMs,
        memoryBytes: options.memoryBytes ?? 0,
        diskBytes: 0,
        cpuShare: 1,
      })
}
