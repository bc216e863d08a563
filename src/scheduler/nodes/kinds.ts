/** Groups nodes into kinds. For placement, nodes of one kind differ only in free capacity. */
import type { HeapMember, IndexedHeap } from '../../base/indexed-heap.ts'
import type { Environment } from '../../wire/jobs/environment.ts'
import type { EnvironmentFit } from '../match/match.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import type { ResourceAmounts, CapacityIndex } from './capacity-index.ts'
import type { Requirement } from '../state/requirement.ts'

/** Ratio between adjacent speed bands. Speeds within a band are treated as equal. */
const SPEED_BAND = 1.1
const GIB = 2 ** 30

export interface NodeKind {
  /** Sequence number, in order of creation. */
  readonly id: number
  readonly key: string
  readonly profile: NodeProfile
  /** Speed assumed for all nodes of this group: the midpoint of their speed range. */
  readonly speed: number
  /** A score that grows with CPUs, memory and features. Placement prefers the weakest sufficient kind. */
  readonly strength: number
  readonly capacityIndex: CapacityIndex<IndexedNode>
  /** Nodes ordered by when their next attempt should end, where that is known. */
  readonly ends: IndexedHeap<IndexedNode>
}

export interface NodeProfile {
  readonly id: number
  readonly key: string
  readonly kinds: Map<string, NodeKind>
  readonly fits: Map<string, EnvironmentFit>
  /** The latest lease granted to any of these nodes, used to detect that a larger waiting job was skipped. */
  lastGrant: LastGrant | undefined
}

export interface LastGrant extends ResourceAmounts {
  readonly atMs: number
  readonly user: string
  readonly priority: number
}

/** The result of checking a requirement against environments. */
interface Checked {
  readonly requirement: Requirement
  readonly environments: readonly Environment[]
  /** The environment that the job would run in; undefined if a check fails. */
  readonly environment: Environment | undefined
}

/** A node's entry in the placement index. */
export interface IndexedNode extends HeapMember {
  readonly node: NodeEntry
  kind: NodeKind
  place: number
  /** Free capacity as last indexed; undefined while the node accepts no jobs. */
  free: ResourceAmounts | undefined
  capacity: ResourceAmounts
  /** Free capacity including CPUs for leases queued on the node; undefined if it accepts no queued leases. */
  later: ResourceAmounts | undefined
  environments: readonly Environment[]
  /** The node's speed when it was last assigned to a group of similar nodes. */
  speed: number
  /** Cached result of the latest requirement check on this node. */
  checked: Checked | undefined
  /** Earliest expected end of an attempt on the node; infinity if unknown. */
  soonestMs: number
  bundle: NodeEntry['bundle']
  /** Number of grants that the relay has not confirmed yet. */
  unconfirmedCount: number
}

const ANY_ROOM: ResourceAmounts = { cpus: 0, memoryBytes: 0, diskBytes: 0 }

/** Returns an arbitrary node from a group of nodes with identical environments. */
export function anyNodeOfProfile(profile: NodeProfile): IndexedNode | undefined {
  for (const { capacityIndex } of profile.kinds.values())
    for (const indexedNode of capacityIndex.some(ANY_ROOM, 1)) return indexedNode
  return undefined
}

export function requiredResourcesOf({
  cpusMin,
  memoryBytes,
  diskBytes,
}: Requirement): ResourceAmounts {
  return { cpus: cpusMin, memoryBytes, diskBytes }
}

export function acceptsLeases(node: NodeEntry): boolean {
  return node.connected && node.state === 'ready' && node.ackSeq > 0
}

/** Scores a node: two points per doubling of CPUs, one per doubling of memory, and two per feature. */
export function nodeCapabilityScore({ capacity, environments }: NodeEntry): number {
  const features = new Set<string>()
  for (const environment of environments)
    for (const feature of environment.features) features.add(feature)
  const cpus = Math.round(2 * Math.log2(Math.max(1, capacity.cpus)))
  const memory = Math.round(Math.log2(Math.max(1, capacity.memoryBytes / GIB)))
  return cpus + memory + 2 * features.size
}

function clean(speed: number): number {
  return Number.isFinite(speed) && speed > 0 ? Math.min(100, Math.max(0.01, speed)) : 1
}

export function sameResources(
  a: ResourceAmounts | undefined,
  b: ResourceAmounts | undefined,
): boolean {
  if (a === undefined || b === undefined) return a === b
  return a.cpus === b.cpus && a.memoryBytes === b.memoryBytes && a.diskBytes === b.diskBytes
}

export function speedBandOf({ speed }: NodeEntry): number {
  return Math.round(Math.log(clean(speed)) / Math.log(SPEED_BAND))
}

/** Returns the midpoint of the speed range with index `band`. */
export function speedBandMidpoint(band: number): number {
  return SPEED_BAND ** band
}
