/**
 * The placement index. Nodes with identical environments share a profile, so environment checks run once for all of
 * them. Within a profile, nodes of similar speed and strength form a kind, indexed by free capacity.
 *
 * Speed and strength are rounded to bands, so placement need only compare the least loaded node of each kind. The index
 * only finds candidates; `match.ts` makes the final check.
 */
import { IndexedHeap } from '../../base/indexed-heap.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { EndTimeEstimator } from './end-time-estimator.ts'
import {
  anyNodeOfProfile,
  acceptsLeases,
  requiredResourcesOf,
  sameResources,
  speedBandOf,
  speedBandMidpoint,
  nodeCapabilityScore,
  type NodeKind,
  type NodeProfile,
  type IndexedNode,
} from './kinds.ts'
import { environmentFitOf, capacityForWaitingJobs, type EnvironmentFit } from '../match/match.ts'
import type { Requirement } from '../state/requirement.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import { bestRelayOfferFor, unconfirmedGrantCount } from './offers.ts'
import { CapacityIndex, type ResourceAmounts } from './capacity-index.ts'
import { isWorthWaitingFor } from '../match/userlands.ts'

/** Maximum number of cached match results per profile; the cache is cleared when full. */
const FITS_MAX = 4_096

export class NodePlacementIndex {
  readonly #context: SchedulerContext
  readonly #ends: EndTimeEstimator
  readonly #profiles = new Map<string, NodeProfile>()
  readonly #seats = new Map<NodeEntry, IndexedNode>()
  readonly #bundles = new Set<IndexedNode>()
  /** Index entries of nodes that can queue more leases. */
  readonly #later = new Set<IndexedNode>()
  readonly #possible = new Map<string, boolean>()
  /** Nodes changed since the last `takeNews`, each mapped to whether it may now accept more jobs. */
  #news = new Map<NodeEntry, boolean>()
  #profileCount = 0
  #goneVisitCount = 0
  #kindCount = 0
  /** Incremented whenever the set of nodes that match a requirement may have changed. */
  version = 0

  constructor(context: SchedulerContext, ends: EndTimeEstimator) {
    this.#context = context
    this.#ends = ends
  }

  /** Number of index entries visited so far. Tests use it to measure cost. */
  get visitCount(): number {
    let count = this.#goneVisitCount
    for (const { kinds } of this.#profiles.values())
      for (const { capacityIndex } of kinds.values()) count += capacityIndex.visitCount
    return count
  }
  get bundles(): ReadonlySet<IndexedNode> {
    return this.#bundles
  }
  get later(): ReadonlySet<IndexedNode> {
    return this.#later
  }
  get seats(): IterableIterator<IndexedNode> {
    return this.#seats.values()
  }
  get all(): IterableIterator<NodeProfile> {
    return this.#profiles.values()
  }

  seatOf(node: NodeEntry): IndexedNode | undefined {
    return this.#seats.get(node)
  }

  seatOfPeer(peerId: string): IndexedNode | undefined {
    const node = this.#context.nodes.get(peerId)
    return node === undefined ? undefined : this.#seats.get(node)
  }

  /** Re-indexes the nodes marked as changed. */
  catchUp(): void {
    const { room } = this.#context.marks
    for (let node = room.take(); node !== undefined; node = room.take())
      this.#news.set(node, this.update(node) || this.#news.get(node) === true)
  }

  /** Returns the nodes changed since the last call, each mapped to whether it may now accept more jobs. */
  takeNews(): ReadonlyMap<NodeEntry, boolean> {
    this.catchUp()
    const news = this.#news
    if (news.size > 0) this.#news = new Map()
    return news
  }

  /** Re-indexes the node. Returns true if it may now accept a job that it could not before. */
  update(node: NodeEntry): boolean {
    if (this.#context.nodes.get(node.peerId) !== node) {
      this.#drop(node)
      return false
    }
    const known = this.#seats.get(node)
    const kind = known !== undefined && isAsSeated(known) ? known.kind : this.#kindOf(node, known)
    const indexedNode = known ?? this.#seat(node, kind)
    const isNew = known === undefined || known.kind !== kind
    if (known !== undefined && known.kind !== kind) {
      this.#leave(known)
      known.kind = kind
      known.place = kind.capacityIndex.add(known)
      this.#changed()
    }
    const { capacity } = node
    if (isNew || !sameResources(indexedNode.capacity, capacity)) this.#changed()
    const before = indexedNode.free
    const free = this.#freeOf(indexedNode)
    const isSame =
      !isNew && sameResources(before, free) && sameResources(indexedNode.capacity, capacity)
    indexedNode.free = free
    indexedNode.capacity = capacity
    indexedNode.speed = node.speed
    if (!isSame) kind.capacityIndex.set(indexedNode.place, free, capacity)
    this.#foretell(indexedNode)
    const hasMoreLater = this.#setLater(indexedNode)
    return this.#hasGrown(indexedNode, before, isNew) || hasMoreLater
  }

  /** Updates the node's capacity for queued leases. Returns true if it grew. */
  #setLater(indexedNode: IndexedNode): boolean {
    const { node, free, later: before } = indexedNode
    const cpus = (free?.cpus ?? 0) + (node.ahead?.cpus ?? 0)
    const isOffered = node.ahead !== undefined && node.keptRoom === undefined && cpus > 0
    indexedNode.later = free === undefined || !isOffered ? undefined : { ...free, cpus }
    if (indexedNode.later === undefined) this.#later.delete(indexedNode)
    else this.#later.add(indexedNode)
    return (indexedNode.later?.cpus ?? 0) > (before?.cpus ?? 0)
  }

  #hasGrown(
    indexedNode: IndexedNode,
    before: ResourceAmounts | undefined,
    isNew: boolean,
  ): boolean {
    const { node, free } = indexedNode
    if (node.bundle !== undefined || indexedNode.bundle !== undefined) {
      const { unconfirmedCount } = indexedNode
      const isOther = indexedNode.bundle !== node.bundle
      indexedNode.bundle = node.bundle
      indexedNode.unconfirmedCount = unconfirmedGrantCount(node)
      if (node.bundle === undefined) this.#bundles.delete(indexedNode)
      else this.#bundles.add(indexedNode)
      return isOther || indexedNode.unconfirmedCount < unconfirmedCount
    }
    if (free === undefined) return false
    if (before === undefined || isNew) return true
    return (
      free.cpus > before.cpus ||
      free.memoryBytes > before.memoryBytes ||
      free.diskBytes > before.diskBytes
    )
  }

  /** Returns the node's grantable capacity; undefined if it accepts no jobs or is fully reserved for a big job. */
  #freeOf({ node }: IndexedNode): ResourceAmounts | undefined {
    if (node.bundle !== undefined || !acceptsLeases(node)) return undefined
    if (node.load?.exhausted !== undefined) return undefined
    const free = capacityForWaitingJobs(node)
    const need = node.keptRoom
    if (need === undefined) return free
    // Capacity beyond the amount reserved for a large waiting job stays available to other jobs.
    if (free.cpus <= need.cpus) return undefined
    // Jobs without a reservation would go on taking the memory that the large one waits for.
    if (free.memoryBytes < need.memoryBytes && node.load?.unreservedBytes) return undefined
    return {
      cpus: free.cpus - need.cpus,
      memoryBytes: Math.max(0, free.memoryBytes - need.memoryBytes),
      diskBytes: Math.max(0, free.diskBytes - need.diskBytes),
    }
  }

  #foretell(indexedNode: IndexedNode): void {
    const { ends } = indexedNode.kind
    const soonestMs = acceptsLeases(indexedNode.node)
      ? this.#ends.soonestMs(indexedNode.node)
      : Number.POSITIVE_INFINITY
    if (
      indexedNode.soonestMs === soonestMs &&
      indexedNode.heapAt >= 0 === Number.isFinite(soonestMs)
    )
      return
    indexedNode.soonestMs = soonestMs
    if (!Number.isFinite(soonestMs)) ends.remove(indexedNode)
    else if (indexedNode.heapAt < 0) ends.add(indexedNode)
    else ends.moved(indexedNode)
  }

  #seat(node: NodeEntry, kind: NodeKind): IndexedNode {
    const indexedNode: IndexedNode = {
      node,
      kind,
      place: -1,
      free: undefined,
      capacity: node.capacity,
      later: undefined,
      environments: node.environments,
      speed: node.speed,
      checked: undefined,
      soonestMs: Number.POSITIVE_INFINITY,
      bundle: undefined,
      unconfirmedCount: 0,
      heapAt: -1,
    }
    indexedNode.place = kind.capacityIndex.add(indexedNode)
    this.#seats.set(node, indexedNode)
    return indexedNode
  }

  #drop(node: NodeEntry): void {
    const indexedNode = this.#seats.get(node)
    if (indexedNode === undefined) return
    this.#leave(indexedNode)
    this.#seats.delete(node)
    this.#bundles.delete(indexedNode)
    this.#later.delete(indexedNode)
    this.#changed()
  }

  #leave(indexedNode: IndexedNode): void {
    const { kind } = indexedNode
    kind.ends.remove(indexedNode)
    kind.capacityIndex.remove(indexedNode.place)
    if (kind.capacityIndex.size > 0) return
    const { profile } = kind
    profile.kinds.delete(kind.key)
    this.#goneVisitCount += kind.capacityIndex.visitCount
    if (profile.kinds.size > 0) return
    this.#profiles.delete(profile.key)
  }

  /** Drops index entries of nodes that the scheduler no longer tracks. */
  sweep(): void {
    for (const node of [...this.#seats.keys()])
      if (this.#context.nodes.get(node.peerId) !== node) this.#drop(node)
  }

  #changed(): void {
    this.version += 1
    this.#possible.clear()
  }

  #kindOf(node: NodeEntry, known: IndexedNode | undefined): NodeKind {
    const speedBand = speedBandOf(node)
    const strength = nodeCapabilityScore(node)
    const key = `${speedBand} ${strength}`
    if (
      known?.environments === node.environments &&
      known.kind.key === key &&
      (known.bundle === undefined) === (node.bundle === undefined)
    )
      return known.kind
    // A relay's environments belong to different machines, so it cannot share a profile with a worker.
    const environments = `${node.bundle === undefined ? '' : 'bundle '}${JSON.stringify(node.environments)}`
    if (known !== undefined) known.environments = node.environments
    if (known?.kind.profile.key === environments && known.kind.key === key) return known.kind
    let profile = this.#profiles.get(environments)
    if (profile === undefined) {
      profile = {
        id: (this.#profileCount += 1),
        key: environments,
        kinds: new Map(),
        fits: new Map(),
        lastGrant: undefined,
      }
      this.#profiles.set(environments, profile)
    }
    let kind = profile.kinds.get(key)
    if (kind === undefined) {
      kind = {
        id: (this.#kindCount += 1),
        key,
        profile,
        speed: speedBandMidpoint(speedBand),
        strength,
        capacityIndex: new CapacityIndex(),
        ends: new IndexedHeap<IndexedNode>(
          (a, b) => a.soonestMs - b.soonestMs || a.place - b.place,
        ),
      }
      profile.kinds.set(key, kind)
    }
    return kind
  }

  /** Returns how the node's environments match the requirement. Cached per profile. */
  fitOf(
    requirement: Requirement,
    { kind, node }: Pick<IndexedNode, 'kind' | 'node'>,
  ): EnvironmentFit {
    const { fits } = kind.profile
    const known = fits.get(requirement.key)
    if (known !== undefined) return known
    if (fits.size >= FITS_MAX) fits.clear()
    const fit = environmentFitOf(requirement, node)
    fits.set(requirement.key, fit)
    return fit
  }

  /** Returns how a group of nodes with identical environments matches the requirement, by checking any one of them. */
  fitOfProfile(requirement: Requirement, profile: NodeProfile): EnvironmentFit | undefined {
    const known = profile.fits.get(requirement.key)
    if (known !== undefined) return known
    const indexedNode = anyNodeOfProfile(profile)
    return indexedNode === undefined ? undefined : this.fitOf(requirement, indexedNode)
  }

  /** Returns the node group's speed for the requirement, scaled by `emulationSpeed` if the job would be emulated. */
  speedOf(requirement: Requirement, kind: NodeKind, emulationSpeed: number): number {
    const isEmulated = this.fitOfProfile(requirement, kind.profile)?.isEmulated === true
    return isEmulated ? kind.speed * emulationSpeed : kind.speed
  }

  /** Returns the groups of similar nodes whose environments match, regardless of free capacity. */
  kindsFor(requirement: Requirement): NodeKind[] {
    const kinds: NodeKind[] = []
    for (const profile of this.#profiles.values())
      if (this.fitOfProfile(requirement, profile)?.isNow === true)
        for (const kind of profile.kinds.values()) kinds.push(kind)
    return kinds
  }

  /** Whether any known node, online or not, could satisfy the requirement. */
  isPossible(requirement: Requirement): boolean {
    this.catchUp()
    const known = this.#possible.get(requirement.key)
    if (known !== undefined) return known
    const isPossible = this.somePossible(requirement, 1).length > 0
    if (this.#possible.size >= FITS_MAX) this.#possible.clear()
    this.#possible.set(requirement.key, isPossible)
    return isPossible
  }

  /** Whether some node matches, excluding those that are offline with unprobed programs. */
  isLikely(requirement: Requirement): boolean {
    if (!this.isPossible(requirement)) return false
    if (requirement.programs.length === 0) return true
    return (
      this.somePossible(requirement, 1, ({ node }) => isWorthWaitingFor(node, requirement)).length >
      0
    )
  }

  /** Returns up to `count` nodes that could satisfy the requirement and pass the `accepts` filter. */
  somePossible(
    requirement: Requirement,
    count: number,
    accepts?: (indexedNode: IndexedNode) => boolean,
  ): IndexedNode[] {
    const need = requiredResourcesOf(requirement)
    const found: IndexedNode[] = []
    for (const profile of this.#profiles.values()) {
      if (this.fitOfProfile(requirement, profile)?.isPossible !== true) continue
      for (const { capacityIndex } of profile.kinds.values())
        found.push(...capacityIndex.some(need, count - found.length, accepts))
      if (found.length >= count) break
    }
    return found
  }

  /** Returns the most memory of any node that otherwise matches, or 0 if none does. */
  largestMemory(requirement: Requirement): number {
    this.catchUp()
    let most = 0
    for (const profile of this.#profiles.values()) {
      if (this.fitOfProfile(requirement, profile)?.isPossible !== true) continue
      for (const { capacityIndex } of profile.kinds.values())
        most = Math.max(most, capacityIndex.largestMemory(requiredResourcesOf(requirement)))
    }
    return most
  }

  /** Whether a ready node outside `excluded` can run such jobs, now or once it has free capacity. */
  isOffered({
    requirement,
    excluded,
  }: {
    readonly requirement: Requirement
    readonly excluded: Iterable<string>
  }): boolean {
    const others = new Set(excluded)
    const isOther = (indexedNode: IndexedNode): boolean =>
      !others.has(indexedNode.node.peerId) &&
      acceptsLeases(indexedNode.node) &&
      isOffering(requirement, indexedNode)
    return this.somePossible(requirement, 1, isOther).length > 0
  }
}

/** Whether the properties by which the node was grouped are unchanged since it was indexed. */
function isAsSeated({ node, environments, capacity, speed, bundle }: IndexedNode): boolean {
  return (
    environments === node.environments &&
    sameResources(capacity, node.capacity) &&
    speed === node.speed &&
    bundle === node.bundle
  )
}

/** A relay matches only if it advertises the job class: its subtree's capabilities may not all be on one machine. */
function isOffering(requirement: Requirement, indexedNode: IndexedNode): boolean {
  return (
    indexedNode.node.bundle === undefined ||
    bestRelayOfferFor(requirement, indexedNode, 'now') !== undefined ||
    bestRelayOfferFor(requirement, indexedNode, 'busy') !== undefined
  )
}
