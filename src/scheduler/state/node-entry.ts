/**
 * Nodes as the scheduler sees them, with the leases that were passed on to them. They are volatile: nodes tell their
 * state anew whenever they connect.
 */
import type { NodeState } from '../../wire/api/api.ts'
import type { Environment } from '../../wire/jobs/environment.ts'
import type { NodeRef, Phases } from '../../wire/work/journal-records.ts'
import type { Fact } from '../../wire/machines/machine-fact.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import type { PolicyWire } from '../../wire/machines/policy.ts'
import type {
  Ahead,
  FinishedAttempt,
  Lease,
  Limits,
  Resources,
  RunningAttempt,
} from '../../wire/work/work-messages.ts'
import type { Attempt } from './model.ts'
import type { HostFilesWire } from '../../wire/jobs/host-files.ts'

/** A child with its own worker, or the worker of this daemon itself. */
export interface NodeEntry {
  readonly peerId: string
  record: PeerRecord
  version: { mesh: string; protocols: readonly string[]; features?: readonly string[] }
  boot: string
  state: NodeState
  connected: boolean
  disconnectedAtMs: number
  lastSyncMs: number
  lastSeenWall: number
  /** `seq` of its last message on this connection; 0 before the first. */
  ackSeq: number
  /** `seq` of the last message to it that it has taken in. */
  heardSeq: number
  /** When its first message on this connection arrived. */
  firstSyncMs: number
  /** It keeps reporting, and has accepted no message on this connection. It gets no jobs. */
  ignoresOrders: boolean
  note: string
  /** The last report of the node, before drains and quarantine are applied. */
  told: {
    readonly state: 'ready' | 'draining' | 'full'
    readonly note: string
    readonly isLeaving?: boolean | undefined
  }
  /** The node is full of blobs that are still needed, and stays full until a person makes room. */
  isStuck: boolean
  /** The node was stopped when its connection ended: it gave its attempts up in an orderly way. */
  leftOrderly: boolean
  environments: readonly Environment[]
  /** For a machine that is made to be thrown away: how long after it was last seen it is forgotten. */
  ephemeralMs: number | undefined
  /** The environments of nodes below that are away and may come back, and the largest capacity among them. */
  away: { readonly environments: readonly Environment[]; readonly capacity: Resources } | undefined
  capacity: Resources
  /** Why its capacity is what it is, where it says so. */
  policy?: PolicyWire | undefined
  /** Facts that the node reported of its machine. */
  facts?: readonly Fact[] | undefined
  /** The state of the files that builds can read there; undefined where the node reports none. */
  hostFiles?: HostFilesWire | undefined
  /** Reserved by live attempts. */
  readonly allocated: { cpus: number; memoryBytes: number; diskBytes: number }
  /** Free processors that are kept for what runs here and has less than it claims. */
  keptCpus: number
  /** Room that is kept free, or is being freed, for a big job that waits. */
  keptRoom: Resources | undefined
  /** Attempts that hold a reservation here. */
  readonly attempts: Set<Attempt>
  /** Relative to the reference machine. */
  speed: number
  /**
   * Set for a node that speaks for a subtree: what the subtree could take, by key of the class. Such a node has no free
   * room of its own.
   */
  bundle: BundleOffer | undefined
  /** Some worker below it serves no slots. */
  lacksSlots?: boolean | undefined
  /** Leases that it takes beyond its free processors; undefined for none. */
  ahead: Ahead | undefined
  /** Until when it may not know all that runs below it. */
  recoveringUntilMs: number
  /** As last reported. */
  running: ReadonlySet<string>
  readonly finished: Map<string, FinishedAttempt>
  /** Leases of this node's parent that were passed on to it. */
  readonly relayed: Map<string, Relayed>
  /** The list of waiting classes that it was told, and in which message. */
  toldClasses: { readonly version: number; readonly seq: number } | undefined
}

/** The jobs that a subtree could take now, by its last report. */
export interface BundleOffer {
  readonly slots: number
  readonly cpus: { readonly total: number; readonly busy: number }
  /** By key of the requirement class; for each the environments that it could run in. */
  readonly offers: ReadonlyMap<string, readonly BundleOfferItem[]>
}
export interface BundleOfferItem {
  readonly environment: Environment
  readonly count: number
  readonly speed: number
  readonly freeInMs: number
}

/** A lease of the parent that this node holds and passes on to one of its nodes. Volatile: its owner has it durably. */
export interface Relayed {
  readonly id: string
  /** Undefined for an attempt that a node reported: another parent granted it, or it is from before a restart. */
  lease: Lease | undefined
  limits: Limits | undefined
  /** The node that has the lease; undefined while it is held here. */
  node: NodeEntry | undefined
  /** Which start of that node it was passed on to. */
  boot: string
  runner: NodeRef | undefined
  phase: RunningAttempt['phase']
  phases: Phases
  waitsFor: RunningAttempt['waitsFor']
  fetched: RunningAttempt['fetched']
  /** The resources that the lease reserves on its node. */
  reserved: Resources
  /** When this scheduler changed its processors last. */
  allottedAtMs: number
  /** How it ended; told to the parent until that acknowledges it. */
  finished: FinishedAttempt | undefined
  /** `open` until the parent wants it ended or has its outcome durably. */
  fate: 'open' | 'cancelled' | 'acknowledged'
  /** Why its node had to give the attempt back (drained or revoked); undefined if it did not have to. */
  takenBack: string | undefined
  readonly sinceMs: number
  leaseUntilMs: number
  confirmed: boolean
  sentSeq: number
  /** The node has lost the connection to the machine, and another node may report the attempt. */
  isAway: boolean
  /** The claim that the nodes above make for it. */
  claim: Claim | undefined
}

/** Processors that an attempt is to have before others: a person's word, or since it holds up its request. */
export interface Claim {
  readonly cpus: number
  readonly why: 'person' | 'big'
}
