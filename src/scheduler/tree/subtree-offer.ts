/**
 * What a node reports to its parent of the jobs that could run on it and below it. A single machine reports its free
 * room. A subtree reports how many jobs it could take of each class that waits above. Memory is never summed up: a job
 * runs on one machine.
 */
import type { Environment } from '../../wire/jobs/environment.ts'
import {
  CLASSES_MAX,
  OFFER_COUNT_MAX,
  type Bundle,
  type Resources,
  type SyncMessage,
} from '../../wire/work/work-messages.ts'
import type { Ledger } from '../state/ledger.ts'
import type { Drains } from '../nodes/drains.ts'
import { isOpen } from '../nodes/kinds.ts'
import { canStart, environmentFor, mayEverStart, freeForWaiting } from '../match/match.ts'
import type { BundleOffer, BundleOfferItem, NodeEntry } from '../state/node-entry.ts'
import type { Requirement } from '../state/requirement.ts'
import { busyCpusOf } from '../nodes/occupancy.ts'
import { unconfirmedOf } from '../nodes/offers.ts'
import type { LeasesAhead } from './leases-ahead.ts'
import { HOST_STATES_MAX, type HostFilesWire } from '../../wire/jobs/host-files.ts'

/** Environments that a subtree tells of; further ones get nothing from above. */
const ENVIRONMENTS_MAX = 64
/** A node that has been away for less may come back: what it has is not gone. */
const AWAY_MS_MAX = 10 * 60_000
/** When the first node could be free, where nothing is known of how long its jobs run. */
const UNKNOWN_MS = 60_000
const NOTHING: Resources = { cpus: 0, memoryBytes: 0, diskBytes: 0 }

type Offered = Pick<
  SyncMessage,
  | 'state'
  | 'note'
  | 'environments'
  | 'capacity'
  | 'ahead'
  | 'bundle'
  | 'speed'
  | 'policy'
  | 'facts'
  | 'away'
  | 'hostFiles'
>

/** What waits above this node, and what was sent down already. */
interface Above {
  readonly classes: ReadonlyMap<string, Requirement>
  readonly heldCount: number
  readonly leasesAhead: LeasesAhead
}

/** `classes` wait above; `heldCount` leases have found no room here yet. */
export function offerOfSubtree(ledger: Ledger, drains: Drains, above: Above): Offered {
  const offer = isAlone(ledger) ? ownOffer(ledger, drains, above) : jointOffer(ledger, above)
  const away = awayOf(ledger)
  if (away === undefined) return offer
  return { ...offer, away: { ...away, environments: [...away.environments] } }
}

/** Whether nothing but the worker of this node could build anything here: it is no subtree to its parent. */
export function isAlone(ledger: Ledger): boolean {
  for (const { peerId, connected, environments } of ledger.nodes.values())
    if (connected && environments.length > 0 && peerId !== ledger.selfId) return false
  return true
}

function workersOf(ledger: Ledger): NodeEntry[] {
  return [...ledger.nodes.values()].filter(
    ({ connected, environments }) => connected && environments.length > 0,
  )
}

/** Environments and capacity of nodes that went away lately and may come back. */
function awayOf({ nodes, moment }: Ledger): NodeEntry['away'] {
  const places = new Places()
  let capacity = NOTHING
  for (const { connected, disconnectedAtMs, environments, capacity: own, away } of nodes.values()) {
    if (!connected && moment.nowMs - disconnectedAtMs >= AWAY_MS_MAX) continue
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

/** The worker of this node is all there is: the parent sees it as it is, less what runs for others. */
function ownOffer(ledger: Ledger, drains: Drains, { leasesAhead }: Above): Offered {
  const self = ledger.nodes.get(ledger.selfId)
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
    ...(self.policy === undefined ? {} : { policy: self.policy }),
    ...(self.facts === undefined ? {} : { facts: [...self.facts] }),
    ...(self.hostFiles === undefined ? {} : { hostFiles: self.hostFiles }),
  }
}

/** Drained or in quarantine by its own judgement it takes nothing; a drain that came from above is known there. */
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

function jointOffer(ledger: Ledger, { classes, heldCount }: Above): Offered {
  const workers = workersOf(ledger)
  const places = new Places()
  // The most that any one machine has: a job runs on one.
  const capacity = { cpus: 0, memoryBytes: 0, diskBytes: 0 }
  const cpus = { total: 0, busy: 0 }
  let slots = -heldCount
  for (const node of workers) {
    for (const environment of node.environments) places.of(environment)
    capacity.cpus = Math.max(capacity.cpus, node.capacity.cpus)
    capacity.memoryBytes = Math.max(capacity.memoryBytes, node.capacity.memoryBytes)
    capacity.diskBytes = Math.max(capacity.diskBytes, node.capacity.diskBytes)
    const { total, busy } = cpusOf(node)
    cpus.total += total
    cpus.busy += busy
    slots += slotsOf(node)
  }
  const offers: Bundle['offers'] = []
  for (const [key, requirement] of classes)
    offers.push(...offersOfClass(ledger, { key, requirement }, workers, places))
  return {
    state: 'ready',
    note: '',
    environments: places.environments,
    capacity,
    bundle: { slots: Math.max(0, slots), cpus, offers: offers.slice(0, 2 * CLASSES_MAX) },
    hostFiles: hostFilesOf(workers),
  }
}

function hostFilesOf(workers: readonly NodeEntry[]): HostFilesWire {
  const reports = workers.map(({ hostFiles }) => hostFiles)
  const digests = new Set(reports.flatMap((report) => report?.digests ?? []))
  return {
    digests: [...digests].slice(0, HOST_STATES_MAX),
    isScanning: reports.some((report) => report?.isScanning === true),
    isPartial: reports.some((report) => report === undefined || report.isPartial === true),
  }
}

/** Processors of a machine, or of all machines of a subtree. */
export function cpusOf(node: NodeEntry): BundleOffer['cpus'] {
  return node.bundle?.cpus ?? { total: node.capacity.cpus, busy: busyCpusOf(node) }
}

function slotsOf(node: NodeEntry): number {
  if (node.bundle !== undefined) return Math.max(0, node.bundle.slots - unconfirmedOf(node))
  if (node.state !== 'ready') return 0
  return Math.max(0, freeForWaiting(node).cpus)
}

/** One offer for each environment: the node that grants chooses the environment. */
function offersOfClass(
  ledger: Ledger,
  { key, requirement }: { readonly key: string; readonly requirement: Requirement },
  workers: readonly NodeEntry[],
  places: Places,
): Bundle['offers'] {
  const byPlace = new Map<number, { count: number; speed: number; freeInMs: number }>()
  const add = ({ environment, count, speed, freeInMs }: BundleOfferItem): void => {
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
    if (!isOpen(node)) continue
    if (node.bundle !== undefined) {
      for (const offer of offeredBy(node, key)) add(offer)
      continue
    }
    const environment = environmentFor(requirement, node)
    if (environment === undefined || !mayEverStart(requirement, node)) continue
    const count = canStart(requirement, node) ? startableOn(requirement, node) : 0
    const freeInMs = count > 0 ? 0 : freeInMsOf(ledger, node)
    add({ environment, count, speed: node.speed, freeInMs })
  }
  return [...byPlace].map(([environment, { count, speed, freeInMs }]) => ({
    class: key,
    environment,
    count: Math.min(OFFER_COUNT_MAX, count),
    speed: Math.min(100, Math.max(0.01, speed)),
    freeInMs: count > 0 ? 0 : Math.max(0, Math.round(freeInMs)),
  }))
}

/** When the first of what runs there is expected to end. */
function freeInMsOf({ moment }: Ledger, node: NodeEntry): number {
  let freeInMs = UNKNOWN_MS
  for (const { lease, sinceMs } of node.relayed.values()) {
    const estimateMs = lease?.terms?.estimateMs ?? 0
    if (estimateMs === 0) continue
    const endMs = sinceMs + estimateMs / node.speed
    freeInMs = Math.min(freeInMs, Math.max(0, endMs - moment.nowMs))
  }
  return freeInMs
}

/** How many jobs of the class fit the free room of the node, without what is kept for attempts there. */
function startableOn(requirement: Requirement, node: NodeEntry): number {
  const free = freeForWaiting(node)
  if (free.cpus < requirement.cpusMin) return 0
  const fits = (amount: number, each: number): number =>
    each === 0 ? OFFER_COUNT_MAX : Math.floor(amount / each)
  return Math.max(
    1,
    Math.min(
      OFFER_COUNT_MAX,
      fits(free.cpus, requirement.cpusMin),
      fits(free.memoryBytes, requirement.memoryBytes),
      fits(free.diskBytes, requirement.diskBytes),
    ),
  )
}

/** The offers of the subtree for the class, less the grants since its report; empty for a single machine. */
export function offeredBy(node: NodeEntry, key: string): BundleOfferItem[] {
  if (node.bundle === undefined) return []
  const unconfirmed = unconfirmedOf(node)
  const slots = node.bundle.slots - unconfirmed
  return (node.bundle.offers.get(key) ?? []).map((offer) => ({
    ...offer,
    count: Math.max(0, Math.min(slots, offer.count - unconfirmed)),
  }))
}

/** Equal for equal environments. An environment object never changes. */
const keys = new WeakMap<Environment, string>()

function keyOf(environment: Environment): string {
  const known = keys.get(environment) ?? JSON.stringify(environment)
  keys.set(environment, known)
  return known
}

/** The environments of a message, each once, and their places in it. */
class Places {
  readonly environments: Environment[] = []
  readonly #places = new Map<string, number>()

  /** Undefined where there is no room for another one. */
  of(environment: Environment): number | undefined {
    const key = keyOf(environment)
    const known = this.#places.get(key)
    if (known !== undefined) return known
    if (this.environments.length >= ENVIRONMENTS_MAX) return undefined
    const place = this.environments.push(environment) - 1
    this.#places.set(key, place)
    return place
  }
}
