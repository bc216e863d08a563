/** Creates the components that reach the nodes below this one: their connections, calls to them, and the index of their blobs. */
import { MeshError } from '../../../base/errors.ts'
import { HolderSearch } from '../../../gossip/holder-search.ts'
import { hasUnannounced } from '../../blobs/has-unannounced.ts'
import { ChildConnections } from '../children/children.ts'
import { EphemeralMembers } from '../fleet/ephemeral-members.ts'
import { LocalBlobIndex } from '../blobs/local-blob-index.ts'
import { MirroredInputs } from '../blobs/mirrored-inputs.ts'
import type { Replicator } from '../../blobs/replicator.ts'
import type { BlobEffectRunnerDeps } from '../blobs/blob-effects.ts'
import { RemoteBlobCopier, type RemoteBlobCopierDeps } from '../blobs/blob-copier.ts'
import { SubtreeQueries } from '../children/subtree-queries.ts'
import { WorkerTrustChecker } from '../routes/worker-trust-checker.ts'
import { DescendantRpcClient } from '../children/descendant-rpc-client.ts'
import { authorizePeerRecord } from '../../trust/link-rules.ts'
import type { MembershipServices } from '../../trust/open-members.ts'
import type { PeerPermissions } from '../../trust/peer-permissions.ts'
import type { LocalCoordinatorDeps, DrivenContext } from './coordinator-deps.ts'
import { OutdatedDescendants } from '../children/outdated-descendants.ts'
import { packageVersion } from '../../../io/package-version.ts'

export interface SubtreeComponents {
  readonly descendantRpc: DescendantRpcClient
  readonly trustChecker: WorkerTrustChecker
  /** Removes departed ephemeral members; undefined except at the root. */
  readonly ephemeral: EphemeralMembers | undefined
  readonly holderSearch: HolderSearch
  readonly locator: LocalBlobIndex
  readonly mirroredInputs: MirroredInputs
  readonly children: ChildConnections
  readonly subtreeQueries: SubtreeQueries
  readonly outdatedDescendants: OutdatedDescendants
  readonly copying: BlobCopying
}

/** The operations with which other components copy blobs between the nodes of the subtree. */
interface BlobCopying extends RemoteBlobCopierDeps {
  readonly check: BlobEffectRunnerDeps['check']
  readonly replicator: Replicator
  readonly copier: RemoteBlobCopier
}

/** Also registers the check of arriving members with the peer authorizer. */
export function createSubtreeComponents(
  deps: LocalCoordinatorDeps,
  { driver, parent, signal }: DrivenContext,
): SubtreeComponents {
  const { clock, random, log, blobs, signer, self } = deps
  // A cycle: the children report to the blob index, which calls and searches them through their connections.
  const laterChildren = (): ChildConnections => children
  const descendantRpc = new DescendantRpcClient({
    ...deps,
    log: log.child({ component: 'children' }),
    driver,
    children: laterChildren,
  })
  const trustChecker = new WorkerTrustChecker({
    clock,
    members: deps.members,
    selfId: signer.peerId,
    recordOf: (peerId) =>
      descendantRpc.recordOf(peerId) ?? driver.scheduler.nodes.get(peerId)?.record,
  })
  const { registrar } = deps.members.trust
  const ephemeral = registrar && new EphemeralMembers({ clock, driver, registrar })
  const holderSearch = new HolderSearch({
    clock,
    log: log.child({ component: 'locator' }),
    selfId: signer.peerId,
    isHere: (digest) => blobs.index.announcer.has(digest) || hasUnannounced(deps.store, digest),
    children: () => laterChildren().searchable,
    signal,
  })
  const mirroredInputs: MirroredInputs = new MirroredInputs({
    clock,
    log: log.child({ component: 'locator' }),
    records: () => [self(), ...driver.scheduler.records()],
    recordOf: (peerId) => descendantRpc.recordOf(peerId),
    providersOf: (digest) => locator.providersOf(digest),
    onCopied: (entry, peerId) => locator.add(entry, peerId),
    claimsAt: (peerId, digest, limit) => descendantRpc.sizeClaims(peerId, digest, limit),
    move: (peerId, call, limit) => descendantRpc.move(peerId, call, limit),
  })
  const locator: LocalBlobIndex = new LocalBlobIndex({
    mirroredInputs,
    clock,
    random,
    log: log.child({ component: 'locator' }),
    recordOf: (peerId) => descendantRpc.recordOf(peerId),
    nameOf: (peerId) => driver.scheduler.nodes.get(peerId)?.record.name,
    stores: () => driver.scheduler.stores(),
    self,
    callDown: (peerId, call, limit) => descendantRpc.move(peerId, call, limit),
    search: (digests, limit) => holderSearch.find({ digests, depth: 0 }, limit),
    tell: (peerId, digests) => void descendantRpc.tellAppeared(peerId, digests),
  })
  const children: ChildConnections = new ChildConnections({
    driver,
    locator,
    log: log.child({ component: 'children' }),
    self,
    onBelow: (forgotten = []) => {
      for (const peerId of forgotten) ephemeral?.expect(peerId)
      parent()?.belowChanged()
      deps.replicator.nodesChanged()
    },
    onWork: deps.onWork,
    standingOf: (peerId) => standingOf(deps.members, peerId),
    policy: () => trustChecker.policy,
    judge(record, by) {
      const { trust } = deps.members
      const nowWallMs = clock.wallMs()
      const permissions = authorizePeerRecord(record, {
        trustState: trust.trustState,
        by,
        nowWallMs,
      })
      trust.notePresence(permissions)
      return permissions
    },
  })
  deps.members.peerAuthorizer.onArrival((arrival) => children.checkArrival(arrival))
  const subtreeQueries = new SubtreeQueries({
    clock,
    driver,
    self,
    subtrees: () => children.links,
    keptAttempts: () => deps.localWorker.keptAttempts(),
    refusalOf: (peerId) => deps.members.peerAuthorizer.refusalOf(peerId),
  })
  const program = packageVersion()
  const outdatedDescendants = new OutdatedDescendants({
    clock,
    subtreeQueries,
    outdated: deps.members.peerAuthorizer.outdated,
    belowCount: () => driver.scheduler.members.size,
    self: () => ({ name: self().name, program }),
  })
  const copying = blobCopyingOf(deps.replicator, descendantRpc, locator)
  return {
    descendantRpc,
    trustChecker,
    ephemeral,
    holderSearch,
    locator,
    mirroredInputs,
    children,
    subtreeQueries,
    outdatedDescendants,
    copying,
  }
}

function blobCopyingOf(
  replicator: Replicator,
  descendantRpc: DescendantRpcClient,
  locator: LocalBlobIndex,
): BlobCopying {
  const holders: RemoteBlobCopierDeps = {
    recordOf: (peerId) => descendantRpc.recordOf(peerId),
    providersOf: (digest) => locator.providersOf(digest),
    onCopied: (entry, peerId) => locator.add(entry, peerId),
    carry: (peerId, call, limit) => descendantRpc.carry(peerId, call, limit),
  }
  return {
    ...holders,
    check: (peerId, entries, limit) => descendantRpc.check(peerId, entries, limit),
    replicator,
    copier: new RemoteBlobCopier(holders),
  }
}

function standingOf({ peerAuthorizer }: MembershipServices, peerId: string): PeerPermissions {
  const permissions = peerAuthorizer.standingOf(peerId)
  if (permissions !== undefined) return permissions
  throw new MeshError('MESH0123', `${peerId} does not belong to this mesh any more`)
}
