/** Creates the components that record the runs of sets. */
import { withOrigins } from '../sets/collected-builds.ts'
import { RunRecorder } from '../sets/run-recorder.ts'
import { SetStore } from '../sets/set-store.ts'
import type { BlobComponents } from './blob-components.ts'
import type { DrivenContext, LocalCoordinatorDeps } from './coordinator-deps.ts'
import type { SubtreeComponents } from './subtree-components.ts'

export interface SetComponents {
  readonly setStore: SetStore
  readonly runRecorder: RunRecorder
}

export function createSetComponents(
  { tasks, state }: LocalCoordinatorDeps,
  { driver }: DrivenContext,
  { pathAuthority, nixPathIndex, trustChecker }: BlobComponents & SubtreeComponents,
): SetComponents {
  const store = new SetStore(state.sets)
  const origins = {
    decisions: pathAuthority.table,
    index: nixPathIndex,
    openLogs: () => trustChecker.policy?.openLogs ?? false,
  }
  const runRecorder = new RunRecorder({
    tasks,
    driver,
    store,
    withOrigins: (packages, by) => withOrigins(origins, packages, by),
  })
  return { setStore: store, runRecorder }
}
