/** The scheduler's driver at a root that trusts every worker, and has neither a parent nor blobs. */
import { Driver, type DriverDeps } from '../src/node/coordinator/driver/driver.ts'

export const loneDriver = (
  deps: Pick<DriverDeps, 'clock' | 'log' | 'journal' | 'actions' | 'signer'>,
): Driver =>
  new Driver({
    ...deps,
    isTrusted: () => true,
    mayBuild: () => true,
    ownBlobBytes: () => 0,
    onResult: () => {},
    providersOf: () => [],
    onCopy: () => {},
    onCheck: () => {},
    hasParents: false,
    onUplink: () => {},
    resultsAbove: async () => [],
    onCommitted: () => {},
  })
