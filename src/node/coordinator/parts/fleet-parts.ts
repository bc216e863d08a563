/** Creates the parts that look after the fleet: nodes that are stopping, and the images that the store nodes keep. */
import { systemOfKernel } from '../../../worker/probe/systems.ts'
import type { ImageJournalRecord } from '../../../scheduler/state/images.ts'
import { NodeShutdownTracker } from '../fleet/departures.ts'
import { ImageApi } from '../fleet/image-api.ts'
import { ImageReplicationGoal } from '../blobs/image-goal.ts'
import { openImagePullServices, type ImagePullServices } from '../pulls/open-pulls.ts'
import { mayUseSecret } from '../pulls/registry-access.ts'
import type { ReplicationGoalHandle } from '../../blobs/copy-goal.ts'
import type { LocalCoordinatorDeps, DrivenContext } from './coordinator-deps.ts'
import type { SubtreeParts } from './subtree-parts.ts'

export interface FleetParts {
  readonly shutdownTracker: NodeShutdownTracker
  readonly images: ImageApi
  readonly pulls: ImagePullServices
  /** Starts to replicate the images. The caller disposes the result. */
  readonly watchImages: () => AsyncDisposable
}

export function createFleetParts(
  deps: LocalCoordinatorDeps,
  { driver, signal }: DrivenContext,
  { descendantRpc, locator, copying }: SubtreeParts,
): FleetParts {
  const { clock, log, signer } = deps
  let imageWatch: ReplicationGoalHandle | undefined
  // A cycle: images are kept on the stores that are not leaving, and a store that leaves has them placed again.
  const onImagesChanged = (): void => {
    imageKeeper.nameOrigins()
    imageWatch?.wake()
  }
  const shutdownTracker = new NodeShutdownTracker({
    ...deps,
    driver,
    descendantRpc,
    roots: deps.rootsApi,
    providersOf: (digest) => locator.providersOf(digest),
    placeCaches: () => deps.caches().place(),
    onStoreLeaving: onImagesChanged,
    signal,
  })
  const imageKeeper = new ImageReplicationGoal({
    clock,
    log: log.child({ component: 'images' }),
    images: driver.scheduler.state.images,
    selfId: signer.peerId,
    stores: () => shutdownTracker.stores(),
    ...copying,
    onKept: copying.onCopied,
    hold: (peerId, hold, limit) => descendantRpc.holdImages(peerId, hold, limit),
  })
  const { secrets, audit } = deps.members
  const naming = {
    images: driver.scheduler.state.images,
    record: (fact: ImageJournalRecord) => driver.applyDurably({ type: 'image', fact }),
    replicationGoal: imageKeeper,
    onChange: onImagesChanged,
  }
  const images = new ImageApi({
    ...naming,
    wallMs: () => clock.wallMs(),
    mayUseSecret: (secret, user) => mayUseSecret(secrets, secret, user),
    system: systemOfKernel(),
  })
  const pulls = openImagePullServices(
    { ...deps, ...naming, log: log.child({ component: 'images' }), api: images, secrets, audit },
    deps.registries,
  )
  const watchImages = (): AsyncDisposable => {
    imageWatch = deps.replicator.watch(imageKeeper)
    return imageWatch
  }
  return { shutdownTracker, images, pulls, watchImages }
}
