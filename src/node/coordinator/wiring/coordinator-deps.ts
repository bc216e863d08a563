/** What the local coordinator needs from the rest of the node, and what it passes to the factories of its components. */
import type { Logger } from 'pino'
import type { BackgroundTasks } from '../../../base/background-tasks.ts'
import type { Clock } from '../../../base/clock.ts'
import type { Random } from '../../../base/random.ts'
import type { FairShareOptions } from '../../../scheduler/queue/shares.ts'
import type { ActionCache } from '../../../store/results/action-cache.ts'
import type { FsBlobStore } from '../../../store/fs-blob-store.ts'
import type { Digest } from '../../../wire/core/digest.ts'
import type { SignedResult } from '../../../wire/jobs/result.ts'
import type { Signer } from '../../../wire/core/signature.ts'
import type { HandOverResponse, HandOverCall } from '../../../wire/caches/hand-over.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import type { LocalPowerControl } from '../../power/power-controller.ts'
import type { BlobTransfers } from '../../blobs/blobs.ts'
import type { CachesApi } from '../caches/caches-api.ts'
import type { DurableState, Journal } from '../../state/durable-state.ts'
import type { RegistryConfig } from '../../config/registry-settings.ts'
import type { Replicator } from '../../blobs/replicator.ts'
import type { ObjectIndex } from '../../../gateway/nix/object-index.ts'
import type { NixObjects } from '../../../gateway/nix/nix-objects.ts'
import type { SchedulerDriver } from '../driver/driver.ts'
import type { TraceExport } from '../driver/trace-export.ts'
import type { MembersApi } from '../fleet/members-api.ts'
import type { RootsApi } from '../fleet/roots.ts'
import type { MembershipServices } from '../../trust/open-members.ts'
import type { DuplicateRootDetector } from '../../trust/duplicate-root.ts'
import type { LocalWorkerLink } from '../../machine/local-worker-link.ts'

export interface LocalCoordinatorDeps {
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
  readonly tasks: BackgroundTasks
  readonly state: DurableState
  readonly actions: ActionCache
  readonly objects: ObjectIndex
  readonly nixObjects: NixObjects
  /** Makes a store node copy the outputs that other nodes build, if it does not yet. */
  readonly keepOutputs: () => void
  readonly blobs: BlobTransfers
  readonly replicator: Replicator
  readonly store: FsBlobStore
  /** Scratch directory on the store's disk, emptied at startup. */
  readonly temporary: string
  readonly registries: RegistryConfig
  readonly signer: Signer
  readonly localWorker: LocalWorkerLink
  readonly self: () => PeerRecord
  /** Called when a child reports finished jobs. */
  readonly onWork: (peerId: string, jobCount: number) => void
  readonly traces?: TraceExport | undefined
  readonly power: LocalPowerControl
  readonly answerHandOver: (call: HandOverCall) => Promise<HandOverResponse>
  readonly rootCopies: Pick<DuplicateRootDetector, 'problems'> | undefined
  /** Whether this node has parents, whose leases it relays. */
  readonly hasParents: boolean
  readonly takesChildren: boolean
  /** Fraction of finished jobs to rebuild on idle nodes, from 0 to 1. */
  readonly auditShare: number
  readonly shares: FairShareOptions
  readonly members: MembershipServices
  readonly membersApi: MembersApi
  readonly rootsApi: RootsApi
  /** Returns the API of named caches. Throws MESH0120 on a non-root node. */
  readonly caches: () => CachesApi
  /** The URL of this node's reverse proxy. */
  readonly httpUrl?: string | undefined
}

export interface ParentPort {
  /** Schedules a state report to the parent. */
  sync(): void
  belowChanged(): void
  /** Looks up job keys in the ancestors' action caches. Never throws. */
  results(keys: readonly Digest[]): Promise<readonly SignedResult[]>
  /** Offers new results to the parent. */
  committed(results: readonly SignedResult[]): void
}

export interface CoordinatorContext {
  readonly journal: Journal
  /** Aborted when the coordinator is disposed. */
  readonly signal: AbortSignal
  /** Returns undefined at a root, and until the uplink, which is built on this coordinator, has been opened. */
  readonly parent: () => ParentPort | undefined
}

/** The context of the components that are created after the driver. */
export interface DrivenContext extends CoordinatorContext {
  readonly driver: SchedulerDriver
}
