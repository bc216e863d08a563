/** The scheduler's view of nodes and relayed leases. Volatile: nodes report their whole state when they connect. */
import type { NodeState } from '../../wire/api/api.ts'
import type { Environment } from '../../wire/jobs/environment.ts'
import type { NodeRef, PhaseDurations } from '../../wire/work/journal-records.ts'
import type { MachineFact } from '../../wire/machines/machine-fact.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import type { SharingPolicyWire } from '../../wire/machines/policy.ts'
import type {
  LeasePrefetchOffer,
  FinishedAttempt,
  Lease,
  Limits,
  Resources,
  RunningAttempt,
  SpaceShortage,
} from '../../wire/work/work-messages.ts'
import type { Attempt } from './model.ts'
import type { HostFilesWire } from '../../wire/jobs/host-files.ts'
import type { LendingState } from '../../wire/work/lending-messages.ts'
import type { WorkerLoad } from '../../wire/work/build-load.ts'

/** A child with its own worker, or the worker of this daemon itself. */
export interface NodeEntry {
  readonly peerId: string
  record: PeerRecord
  version: { mesh: string; protocols: readonly string[] }
  boot: string
  state: NodeState
  connected: boolean
  disconnectedAtMs: number
  lastSyncMs: number
  lastSeenWall: number
  /** `seq` of the node's last message on this connection; 0 before the first. */
  ackSeq: number
  /** `seq` of the last message that the node has acknowledged. */
  heardSeq: number
  /** When the node's first message on this connection arrived. */
  firstSyncMs: number
  /** Whether the node keeps reporting but has acknowledged nothing on this connection. Such a node gets no jobs. */
  ignoresOrders: boolean
  note: string
  /** The last report of the node, before drains and quarantine are applied. */
  told: {
    readonly state: 'ready' | 'draining' | 'full'
    readonly note: string
    readonly isLeaving?: boolean | undefined
  }
  /** Whether the node disconnected through a graceful shutdown and returned its attempts. */
  leftOrderly: boolean
  environments: readonly Environment[]
  /** For an ephemeral machine, how long it may be offline before it is removed. */
  ephemeralMs: number | undefined
  /** The environments and largest capacity of the node's offline descendants. */
  away: { readonly environments: readonly Environment[]; readonly capacity: Resources } | undefined
  capacity: Resources
  /** The policy that determines the node's capacity, if reported. */
  policy?: SharingPolicyWire | undefined
  facts?: readonly MachineFact[] | undefined
  /** The reported state of the host files that builds can read, if any. */
  hostFiles?: HostFilesWire | undefined
  /** Resources reserved by the node's live attempts. */
  readonly allocated: { cpus: number; memoryBytes: number; diskBytes: number }
  /** The memory and CPUs that the worker's builds use beyond their reservations, if anything. */
  load?: WorkerLoad | undefined
  /** Set if the node's worker, or one below it, takes part in lending. */
  lending?: LendingState | undefined
  /** Free CPUs reserved for running attempts that have CPU priority and fewer CPUs than they are entitled to. */
  keptCpus: number
  /** Capacity reserved for a large waiting job. */
  keptRoom: Resources | undefined
  /** Attempts that have resources reserved on the node. */
  readonly attempts: Set<Attempt>
  /** The node's speed relative to the reference machine. */
  speed: number
  /** Set for a relay: the jobs that its subtree can accept. A relay has no free capacity of its own. */
  bundle: SubtreeOffer | undefined
  /** The node's offer to queue leases beyond its free CPUs, if any. */
  ahead: LeasePrefetchOffer | undefined
  /** Until this time, the restarted node's reports of its subtree may be incomplete. */
  recoveringUntilMs: number
  /** Ids of the attempts that the node last reported as running. */
  running: ReadonlySet<string>
  readonly finished: Map<string, FinishedAttempt>
  /** Leases from this scheduler's parent that were forwarded to the node. */
  readonly relayed: Map<string, RelayedLease>
  /** The version of the waiting class list last sent to the node, and the `seq` of that message. */
  toldClasses: { readonly version: number; readonly seq: number } | undefined
}

/** The capacity of a relay's subtree, as last reported. */
export interface SubtreeOffer {
  /** Whether no worker of the subtree takes jobs, even when its CPUs are free. */
  readonly isUnavailable?: boolean | undefined
  readonly slots: number
  readonly cpus: { readonly total: number; readonly busy: number }
  /** For each job class key, the environments that could run it. */
  readonly offers: ReadonlyMap<string, readonly SubtreeOfferItem[]>
  /** The classes whose workers in the subtree are all full. */
  readonly shortages: ReadonlyMap<string, SpaceShortage>
}
export interface SubtreeOfferItem {
  readonly environment: Environment
  readonly count: number
  readonly speed: number
  readonly freeInMs: number
}

/** A lease from the parent that this node forwards to a child. Volatile: its coordinator journals it. */
export interface RelayedLease {
  readonly id: string
  /** Undefined if the attempt is known only from a child's report: granted by another parent or before a restart. */
  lease: Lease | undefined
  limits: Limits | undefined
  /** The child that holds the lease; undefined until it is forwarded. */
  node: NodeEntry | undefined
  /** Boot id of the child's process when the lease was forwarded. */
  boot: string
  runner: NodeRef | undefined
  phase: RunningAttempt['phase']
  phases: PhaseDurations
  waitsFor: RunningAttempt['waitsFor']
  fetched: RunningAttempt['fetched']
  load: RunningAttempt['load']
  reserved: Resources
  /** When this scheduler last changed the attempt's CPU count. */
  allottedAtMs: number
  /** The attempt's outcome; resent to the parent until acknowledged. */
  finished: FinishedAttempt | undefined
  /** `open` until the parent cancels the attempt or acknowledges its outcome. */
  fate: 'open' | 'cancelled' | 'acknowledged'
  /** Why the attempt was preempted (its node was drained or revoked); undefined if it was not. */
  takenBack: string | undefined
  readonly sinceMs: number
  leaseUntilMs: number
  confirmed: boolean
  sentSeq: number
  /** Whether the child has lost contact with the machine, so that another node may report the attempt. */
  isAway: boolean
  /** The attempt's precedence for CPUs, as sent by an ancestor. */
  claim: CpuClaim | undefined
}

/** An attempt's precedence for CPUs, because a user set its CPU count or because it delays its request. */
export interface CpuClaim {
  readonly cpus: number
  readonly why: 'person' | 'big'
}
