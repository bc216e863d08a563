/** Creates the parts of the local coordinator, each from those before it. None of them does any work until it is started. */
import type { SchedulerDriver } from '../driver/driver.ts'
import type { LocalCoordinatorDeps, CoordinatorContext } from './coordinator-deps.ts'
import { createDriver } from './driver-part.ts'
import { createSubtreeParts, type SubtreeParts } from './subtree-parts.ts'
import { createFleetParts, type FleetParts } from './fleet-parts.ts'
import { createBlobParts, type BlobParts } from './blob-parts.ts'
import { createApiParts, type ApiParts } from './api-parts.ts'

export interface CoordinatorParts extends SubtreeParts, FleetParts, BlobParts, ApiParts {
  readonly driver: SchedulerDriver
}

export function createCoordinatorParts(
  deps: LocalCoordinatorDeps,
  context: CoordinatorContext,
): CoordinatorParts {
  // A cycle: the other parts read the driver's scheduler, and the driver hands its effects to them.
  const driver = createDriver(deps, context, () => parts)
  const driven = { ...context, driver }
  const subtree = createSubtreeParts(deps, driven)
  const fleet = createFleetParts(deps, driven, subtree)
  const blobs = createBlobParts(deps, driven, { ...subtree, ...fleet })
  const api = createApiParts(deps, driven, { ...subtree, ...fleet, ...blobs })
  const parts: CoordinatorParts = { driver, ...subtree, ...fleet, ...blobs, ...api }
  return parts
}
