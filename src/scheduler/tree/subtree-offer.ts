/**
 * Computes the capacity that a node offers its parent. A single machine reports its resources. A subtree reports how
 * many jobs of each waiting class it could accept. Memory is never summed, since a job runs on one machine.
 */
import type { Environment } from '../../wire/jobs/environment.ts'
import {
  ANNOUNCED_JOB_CLASSES_MAX,
  SUBTREE_OFFER_JOBS_MAX,
  type SubtreeCapacity,
  type Resources,
  type SyncMessage,
} from '../../wire/work/work-messages.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { Drains } from '../nodes/drains.ts'
import { acceptsLeases } from '../nodes/kinds.ts'
import { canStart, environmentFor, mayEverStart, capacityForWaitingJobs } from '../match/match.ts'
import type { SubtreeOffer, SubtreeOfferItem, NodeEntry } from '../state/node-entry.ts'
import type { Requirement } from '../state/requirement.ts'
import { busyCpusOf } from '../nodes/node-resource-tracker.ts'
import { hasShortage, shortageFor } from '../nodes/shortage.ts'
import { unconfirmedGrantCount } from '../nodes/offers.ts'
import type { LeasePrefetch } from './lease-prefetch.ts'
import { HOST_FILE_DIGESTS_MAX, type HostFilesWire } from '../../wire/jobs/host-files.ts'

/** Maximum number of environments that a subtree reports; the rest get no jobs from ancestors. */
const ENVIRONMENTS_MAX = 64
/** How long an offline node's environments are still reported, in case it returns. */
const AWAY_MS_MAX = 10 * 60_000
/** Assumed time until a busy node is free, if its jobs have no estimates. */
const UNKNOWN_MS = 60_000
const NOTHING: Resources = { cpus: 0, memoryBytes: 0, diskBytes: 0 }

type Offered = Pick<
  SyncMessage,
  | 'state'
  | 'note'
  | 'environments'
  | 'capacity'
  | 'ahead'
  | 'load'
  | 'bundle'
  | 'speed'
  | 'policy'
  | 'facts'
  | 'away'
  | 'hostFiles'
>

/** The job classes queued at ancestors, and the leases already received from the parent. */
interface Above {
  readonly classes: ReadonlyMap<string, Requirement>
  readonly heldCount: number
  readonly leasesAhead: LeasePrefetch
}

/** Returns the capacity fields of the sync message. `above.heldCount` is the number of leases not yet placed. */
export function subtreeCapacityOffer(
  context: SchedulerContext,
  drains: Drains,
  above: Above,
): Offered {
  const offer = hasNoChildWorkers(context)
    ? ownOffer(context, drains, above)
    : jointOffer(context, above)
  const away = awayOf(context)
  if (away === undefined) return offer
  return { ...offer, away: { ...away, environments: [...away.environments] } }
}

/** Whether no child can build, so that the parent sees this node as a single machine. */
export function hasNoChildWorkers(context: SchedulerContext): boolean {
  for (const { peerId, connected, environments } of context.nodes.values())
    if (connected && environments.length > 0 && peerId !== context.selfId) return false
  return true
}

function workersOf(context: SchedulerContext): NodeEntry[] {
  return [...context.nodes.values()].filter(
    ({ connected, environments }) => connected && environments.length > 0,
  )
}

/** Returns the environments and largest capacity of the nodes that recently went offline. */
function awayOf({ nodes, eventTime }: SchedulerContext): NodeEntry['away'] {
  const places = new Places()
  let capacity = NOTHING
  for (const { connected, disconnectedAtMs, environments, capacity: own, away } of nodes.values()) {
    if (!connected && eventTime.nowMs - disconnectedAtMs >= AWAY_MS_MAX) continue
    const gone = connected ? [] : environments
    if (gone.length === 0 && away === undefined) continue
    for (const environment of [...gone, ...(away?.environments ?? [])]) places.of(environment)
    if (gone.length > 0) capacity = largerOf(capacity, own)
    if (away !== undefined) capacity = largerOf(capacity, away.capacity)
  }
  return places.environments.length === 0
    ? undefined
    : { environments: places.environments, capacity }
}

function largerOf(a: Resources, b: Resources): Resources {
  return {
    cpus: Math.max(a.cpus, b.cpus),
    memoryBytes: Math.max(a.memoryBytes, b.memoryBytes),
    diskBytes: Math.max(a.diskBytes, b.diskBytes),
  }
}

/** Returns the local worker's offer: its capacity minus the attempts that this node granted itself. */
function ownOffer(context: SchedulerContext, drains: Drains, { leasesAhead }: Above): Offered {
  const self = context.nodes.get(context.selfId)
  if (self === undefined || self.ackSeq === 0)
    return { state: 'ready', note: '', environments: [], capacity: NOTHING }
  const own = { cpus: 0, memoryBytes: 0, diskBytes: 0 }
  for (const attempt of self.attempts) {
    own.cpus += attempt.allotted
    own.memoryBytes += attempt.memoryBytes
    own.diskBytes += attempt.diskBytes
  }
  const cpus = Math.max(0, self.capacity.cpus - own.cpus)
  const ahead = leasesAhead.offered(self, cpus)
  return {
    state: stateForParent(drains, self),
    note: self.note,
    environments: [...self.environments],
    ...(ahead === undefined ? {} : { ahead }),
    capacity: {
      cpus,
      memoryBytes: Math.max(0, self.capacity.memoryBytes - own.memoryBytes),
      diskBytes: Math.max(0, self.capacity.diskBytes - own.diskBytes),
    },
    speed: self.speed,
    ...(self.load === undefined ? {} : { load: self.load }),
    ...(self.policy === undefined ? {} : { policy: self.policy }),
    ...(self.facts === undefined ? {} : { facts: [...self.facts] }),
    ...(self.hostFiles === undefined ? {} : { hostFiles: self.hostFiles }),
  }
}

/** Returns the state to report: `draining` for a local drain or quarantine. The parent knows about its own drains. */
function stateForParent(drains: Drains, self: NodeEntry): SyncMessage['state'] {
  switch (self.state) {
    case 'ready':
    case 'full':
      return self.state
    case 'draining':
    case 'drained':
      return drains.isOwn(self) ? 'draining' : self.told.state
    case 'quarantined':
    case 'lost':
    case 'sleeping':
    case 'waking':
    case 'broken':
      return 'draining'
  }
}

function jointOffer(context: SchedulerContext, { classes, heldCount }: Above): Offered {
  const workers = workersOf(context)
  const places = new Places()
  // Take the maximum rather than the sum, since a job runs on one machine.
  const capacity = { cpus: 0, memoryBytes: 0, diskBytes: 0 }
  const cpus = { total: 0, busy: 0 }
  let slots = -heldCount
  for (const node of workers) {
    for (const environment of node.environments) places.of(environment)
    capacity.cpus = Math.max(capacity.cpus, node.capacity.cpus)
    capacity.memoryBytes = Math.max(capacity.memoryBytes, node.capacity.memoryBytes)
    capacity.diskBytes = Math.max(capacity.diskBytes, node.capacity.diskBytes)
    const { total, busy } = subtreeCpuCounts(node)
    cpus.total += total
    cpus.busy += busy
    slots += slotsOf(node)
  }
  const offers: SubtreeCapacity['offers'] = []
  const shortages: NonNullable<SubtreeCapacity['shortages']> = []
  const isShort = workers.some((node) => hasShortage(context, node))
  for (const [key, requirement] of classes) {
    offers.push(...offersOfClass(context, { key, requirement }, workers, places))
    const shortage = isShort && shortageFor(context, { classId: key, requirement }, workers)
    if (shortage) shortages.push([key, shortage])
  }
  return {
    state: 'ready',
    note: '',
    environments: places.environments,
    capacity,
    bundle: {
      slots: Math.max(0, slots),
      ...(workers.every(
        ({ state, bundle }) => state !== 'ready' || bundle?.isUnavailable === true,
      ) && { isUnavailable: true }),
      cpus,
      offers: offers.slice(0, 2 * ANNOUNCED_JOB_CLASSES_MAX),
      ...(shortages.length > 0 && { shortages: shortages.slice(0, ANNOUNCED_JOB_CLASSES_MAX) }),
    },
    hostFiles: hostFilesOf(workers),
  }
}

function hostFilesOf(workers: readonly NodeEntry[]): HostFilesWire {
  const reports = workers.map(({ hostFiles }) => hostFiles)
  const digests = new Set(reports.flatMap((report) => report?.digests ?? []))
  return {
    digests: [...digests].slice(0, HOST_FILE_DIGESTS_MAX),
    isScanning: reports.some((report) => report?.isScanning === true),
    isPartial: reports.some((report) => report === undefined || report.isPartial === true),
  }
}

/** Returns the total and busy CPUs of a machine, or of a relay's whole subtree. */
export function subtreeCpuCounts(node: NodeEntry): SubtreeOffer['cpus'] {
  return node.bundle?.cpus ?? { total: node.capacity.cpus, busy: busyCpusOf(node) }
}

function slotsOf(node: NodeEntry): number {
  if (node.bundle !== undefined) return Math.max(0, node.bundle.slots - unconfirmedGrantCount(node))
  if (node.state !== 'ready') return 0
  return Math.max(0, capacityForWaitingJobs(node).cpus)
}

/** Returns the capacity for the job class per environment, because the granting node chooses the environment. */
function offersOfClass(
  context: SchedulerContext,
  { key, requirement }: { readonly key: string; readonly requirement: Requirement },
  workers: readonly NodeEntry[],
  places: Places,
): SubtreeCapacity['offers'] {
  const byPlace = new Map<number, { count: number; speed: number; freeInMs: number }>()
  const add = ({ environment, count, speed, freeInMs }: SubtreeOfferItem): void => {
    const place = places.of(environment)
    if (place === undefined) return
    const offer = byPlace.get(place) ?? { count: 0, speed: 0, freeInMs: UNKNOWN_MS }
    byPlace.set(place, {
      count: offer.count + count,
      speed: Math.max(offer.speed, speed),
      freeInMs: Math.min(offer.freeInMs, freeInMs),
    })
  }
  for (const node of workers) {
    // A node that is drained or in quarantine counts as absent, not as busy.
    if (!acceptsLeases(node)) continue
    if (node.bundle !== undefined) {
      for (const offer of remainingOffersOf(node, key)) add(offer)
      continue
    }
    const environment = environmentFor(requirement, node)
    if (environment === undefined || !mayEverStart(requirement, node)) continue
    const count = canStart(requirement, node) ? startableOn(requirement, node) : 0
    const freeInMs = count > 0 ? 0 : freeInMsOf(context, node)
    add({ environment, count, speed: node.speed, freeInMs })
  }
  return [...byPlace].map(([environment, { count, speed, freeInMs }]) => ({
    class: key,
    environment,
    count: Math.min(SUBTREE_OFFER_JOBS_MAX, count),
    speed: Math.min(100, Math.max(0.01, speed)),
    freeInMs: count > 0 ? 0 : Math.max(0, Math.round(freeInMs)),
  }))
}

/** Returns the expected time until the node's next relayed attempt ends. */
function freeInMsOf({ eventTime }: SchedulerContext, node: NodeEntry): number {
  let freeInMs = UNKNOWN_MS
  for (const { lease, sinceMs } of node.relayed.values()) {
    const estimateMs = lease?.terms?.estimateMs ?? 0
    if (estimateMs === 0) continue
    const endMs = sinceMs + estimateMs / node.speed
    freeInMs = Math.min(freeInMs, Math.max(0, endMs - eventTime.nowMs))
  }
  return freeInMs
}

/** Returns how many jobs of the class fit into the node's unreserved free capacity. */
function startableOn(requirement: Requirement, node: NodeEntry): number {
  const free = capacityForWaitingJobs(node)
  if (free.cpus < requirement.cpusMin) return 0
  const fits = (amount: number, each: number): number =>
    each === 0 ? SUBTREE_OFFER_JOBS_MAX : Math.floor(amount / each)
  return Math.max(
    1,
    Math.min(
      SUBTREE_OFFER_JOBS_MAX,
      fits(free.cpus, requirement.cpusMin),
      fits(free.memoryBytes, requirement.memoryBytes),
      fits(free.diskBytes, requirement.diskBytes),
    ),
  )
}

/** Returns a relay's offers for the class, minus unconfirmed grants; empty for a single machine. */
export function remainingOffersOf(node: NodeEntry, key: string): SubtreeOfferItem[] {
  if (node.bundle === undefined) return []
  const unconfirmed = unconfirmedGrantCount(node)
  const slots = node.bundle.slots - unconfirmed
  return (node.bundle.offers.get(key) ?? []).map((offer) => ({
    ...offer,
    count: Math.max(0, Math.min(slots, offer.count - unconfirmed)),
  }))
}

/** Cached JSON of each environment. Safe because environment objects are immutable. */
const keys = new WeakMap<Environment, string>()

export function keyOfEnvironment(environment: Environment): string {
  const known = keys.getOrInsertComputed(environment, () => JSON.stringify(environment))
  return known
}

/** Deduplicates the environments of a message and assigns each an index. */
class Places {
  readonly environments: Environment[] = []
  readonly #places = new Map<string, number>()

  /** Returns the environment's index, adding it if new; undefined if the list is full. */
  of(environment: Environment): number | undefined {
    const key = keyOfEnvironment(environment)
    const known = this.#places.get(key)
    if (known !== undefined) return known
    if (this.environments.length >= ENVIRONMENTS_MAX) return undefined
    const place = this.environments.push(environment) - 1
    this.#places.set(key, place)
    return place
  }
}
