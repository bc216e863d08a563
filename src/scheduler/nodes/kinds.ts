/**
 * Kinds of nodes: nodes of one kind differ only in their free room, for any job.
 */
import type { HeapMember, IndexedHeap } from '../../base/indexed-heap.ts'
import type { Environment } from '../../wire/jobs/environment.ts'
import type { Fit } from '../match/match.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import type { Room, RoomIndex } from './room-index.ts'
import type { Requirement } from '../state/requirement.ts'

/** A band of speed is so much wide; what is nearer than that is a tie. */
const SPEED_BAND = 1.1
const GIB = 2 ** 30

export interface Kind {
  /** Order of appearance. */
  readonly id: number
  readonly key: string
  readonly profile: Profile
  /** The middle of its band; the same for all of its nodes. */
  readonly speed: number
  /** Grows with processors, memory and features: the weakest that will do goes first. */
  readonly strength: number
  readonly rooms: RoomIndex<Seat>
  /** Nodes whose next end is known, the soonest first. */
  readonly ends: IndexedHeap<Seat>
}

export interface Profile {
  readonly id: number
  readonly key: string
  readonly kinds: Map<string, Kind>
  readonly fits: Map<string, Fit>
  /** The last grant to one of its nodes: a larger job that waited then was passed over. */
  lastGrant: LastGrant | undefined
}

export interface LastGrant extends Room {
  readonly atMs: number
  readonly user: string
  readonly priority: number
}

/** The result of checking a requirement against environments. */
interface Checked {
  readonly requirement: Requirement
  readonly environments: readonly Environment[]
  /** The one that the job runs in; undefined if a check fails. */
  readonly environment: Environment | undefined
}

/** A node's place among the nodes. */
export interface Seat extends HeapMember {
  readonly node: NodeEntry
  kind: Kind
  place: number
  /** As the index knows it: undefined while the node takes nothing. */
  free: Room | undefined
  capacity: Room
  /** The free room with the processors for leases that wait there; undefined while it takes no such lease. */
  later: Room | undefined
  environments: readonly Environment[]
  /** The speed of the node when its kind was chosen. */
  speed: number
  /** The last requirement that a job was to start there with. */
  checked: Checked | undefined
  /** When something that runs there ends first; infinity while that is not known. */
  soonestMs: number
  bundle: NodeEntry['bundle']
  /** Grants to a subtree that it does not know of yet. */
  unconfirmedCount: number
}

const ANY_ROOM: Room = { cpus: 0, memoryBytes: 0, diskBytes: 0 }

/** Any node of the profile: all of them have the same environments. */
export function anySeatOf(profile: Profile): Seat | undefined {
  for (const { rooms } of profile.kinds.values())
    for (const seat of rooms.some(ANY_ROOM, 1)) return seat
  return undefined
}

export function roomOf({ cpusMin, memoryBytes, diskBytes }: Requirement): Room {
  return { cpus: cpusMin, memoryBytes, diskBytes }
}

/** Whether it may be granted anything. */
export function isOpen(node: NodeEntry): boolean {
  return node.connected && node.state === 'ready' && node.ackSeq > 0
}

/** Two per doubling of the processors, one per doubling of the memory, two per feature. */
export function strengthOf({ capacity, environments }: NodeEntry): number {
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

export function sameRoom(a: Room | undefined, b: Room | undefined): boolean {
  if (a === undefined || b === undefined) return a === b
  return a.cpus === b.cpus && a.memoryBytes === b.memoryBytes && a.diskBytes === b.diskBytes
}

export function speedBandOf({ speed }: NodeEntry): number {
  return Math.round(Math.log(clean(speed)) / Math.log(SPEED_BAND))
}

/** The middle of the band. */
export function speedOfBand(band: number): number {
  return SPEED_BAND ** band
}
