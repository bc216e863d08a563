/** Creates the components of the local coordinator, each from those before it. None of them does any work until it is started. */
import type { SchedulerDriver } from '../driver/driver.ts'
import type { LocalCoordinatorDeps, CoordinatorContext } from './coordinator-deps.ts'
import { createDriver } from './driver-component.ts'
import { createSubtreeComponents, type SubtreeComponents } from './subtree-components.ts'
import { createFleetComponents, type FleetComponents } from './fleet-components.ts'
import { createBlobComponents, type BlobComponents } from './blob-components.ts'
import { createSetComponents, type SetComponents } from './set-components.ts'
import { createApiComponents, type ApiComponents } from './api-components.ts'

export interface CoordinatorComponents
  extends SubtreeComponents, FleetComponents, BlobComponents, SetComponents, ApiComponents {
  readonly driver: SchedulerDriver
}

export function createCoordinatorComponents(
  deps: LocalCoordinatorDeps,
  context: CoordinatorContext,
): CoordinatorComponents {
  // A cycle: the other components read the driver's scheduler, and the driver hands its effects to them.
  const driver = createDriver(deps, context, () => components)
  const driven = { ...context, driver }
  const subtree = createSubtreeComponents(deps, driven)
  const fleet = createFleetComponents(deps, driven, subtree)
  const blobs = createBlobComponents(deps, driven, { ...subtree, ...fleet })
  const sets = createSetComponents(deps, driven, { ...subtree, ...blobs })
  const api = createApiComponents(deps, driven, { ...subtree, ...fleet, ...blobs, ...sets })
  const components: CoordinatorComponents = {
    driver,
    ...subtree,
    ...fleet,
    ...blobs,
    ...sets,
    ...api,
  }
  return components
}
