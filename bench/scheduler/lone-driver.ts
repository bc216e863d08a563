/** The scheduler's driver at a root that trusts every worker, and has neither a parent nor blobs. */
import { tasksOn } from '../../test/support/tasks.ts'
import {
  SchedulerDriver,
  type SchedulerDriverDeps,
} from '../../src/node/coordinator/driver/driver.ts'

export const loneDriver = (
  deps: Pick<SchedulerDriverDeps, 'clock' | 'log' | 'journal' | 'actions' | 'signer'>,
): SchedulerDriver =>
  new SchedulerDriver({
    tasks: tasksOn(deps.clock),
    ...deps,
    isTrusted: () => true,
    mayBuild: () => true,
    ownBlobBytes: () => 0,
    onResult: () => {},
    providersOf: () => [],
    onCopy: () => {},
    onAgree: () => undefined,
    onCheck: () => {},
    hasParents: false,
    onUplink: () => {},
    resultsAbove: async () => [],
    onCommitted: () => {},
  })
