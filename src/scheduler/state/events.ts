/**
 * The input and output of the scheduler: events, effects, and the desired state of a node.
 */
import type { EncodedAction } from '../../wire/jobs/action.ts'
import type { ReportOrder } from '../../wire/jobs/build-report.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { Fact, NodeRef, RequestWire } from '../../wire/work/journal-records.ts'
import type { ActionResult, SignedResult } from '../../wire/jobs/result.ts'
import type { Entry } from '../../wire/core/tree.ts'
import type { DrainOrder } from '../../wire/api/api.ts'
import type { SlotsOrder } from '../../wire/machines/slots.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import type {
  DesiredMessage,
  DrainWire,
  Lease,
  Limits,
  RequirementWire,
  SyncMessage,
} from '../../wire/work/work-messages.ts'
import type { ImageFact } from './images.ts'
import type { Below } from './members.ts'
import type { Attempt, Request, Step } from './model.ts'
import type { NodeEntry } from './node-entry.ts'
import type { ToolSearch } from '../../wire/jobs/tool-search.ts'
import type { SlotJob } from '../../wire/work/slot-leases.ts'
import type { ReturnedJobs } from '../../wire/jobs/direct.ts'

/** When something happens: the machine's two clocks, and the owner's count of blob bytes moved. */
export interface Moment {
  readonly nowMs: number
  readonly wallMs: number
  readonly ownBlobBytes: number
}

/** The answers of nodes that were asked whether they have blobs. */
export interface Answers {
  /** By digest: peer ids of the nodes that have the blob whole. */
  readonly held: ReadonlyMap<Digest, readonly string[]>
  /** Peer ids of the nodes that answered. */
  readonly answered: ReadonlySet<string>
}

/** `result` is the opened result of a built job, if its signature holds. */
export type ReportedJob = SlotJob & { readonly result?: ActionResult | undefined }

export type Event =
  | { type: 'submit'; request: RequestWire }
  | { type: 'cancel'; request: string }
  /** The client of an open request is still there, or with `isLast` has ended. */
  | ({ type: 'report'; request: string } & ReportOrder)
  | { type: 'slot-report'; peerId: string; jobs: readonly ReportedJob[] }
  /** A client leaves these direct jobs to the root. */
  | ({ type: 'returned'; request: string } & ReturnedJobs)
  /** A policy forbids further direct jobs of the request. */
  | { type: 'recall'; request: string }
  | { type: 'detachable'; request: string }
  /** The client does not wait for the outputs any more: it takes no copy of them. */
  | { type: 'left'; request: string }
  /** A wanted output of a finished request could not be had: it is to be made again. */
  | { type: 'lost'; request: string; derivation: string }
  | { type: 'node-up'; record: PeerRecord; version: NodeEntry['version']; boot: string }
  | { type: 'node-down'; peerId: string; note: string }
  /** `results` are the opened results of `message.finished` whose signatures hold. */
  | {
      type: 'sync'
      peerId: string
      message: SyncMessage
      results: ReadonlyMap<string, ActionResult>
    }
  /** The answer to `copy`; `lost` are the blobs that the nodes which should have them do not have. */
  | { type: 'copied'; copy: string; ok: boolean; message: string; lost: ReadonlySet<Digest> }
  /** The answer to `check`. */
  | ({ type: 'checked'; attempt: string } & Answers)
  | { type: 'looked-up'; job: string; results: readonly ActionResult[] }
  /** Results of other owners: steps that wait for the same jobs use them. */
  | { type: 'found'; results: readonly ActionResult[] }
  /** A child tells of the nodes below it. */
  | { type: 'below'; peerId: string; below: Below }
  /** The connection to the parent. */
  | ({ type: 'uplink-up' } & ParentProcess)
  /** `isRing`: it was left because it led back to this node. */
  | { type: 'uplink-down'; isRing: boolean }
  /** The desired state from the parent; `sentAtMs` is when the sync that it answers was sent. */
  | { type: 'orders'; peerId: string; message: DesiredMessage; sentAtMs: number }
  /** A person's order, which the caller has validated. */
  | { type: 'lever'; lever: Lever; by: string }
  /** The node does not belong to the mesh any more. With `rebuild` also what has ended is built again. */
  /** A person says that these nodes will not come back. */
  | { type: 'forget'; peerIds: readonly string[] }
  | { type: 'revoked'; node: NodeRef; by: string; sinceWall: number; rebuild: boolean }
  /** A person names an image or removes a name; the caller has validated it. */
  | { type: 'image'; fact: ImageFact }
  /** What is known of the machine of a node that is away. */
  | { type: 'power'; peerId: string; state: AwayState; note: string }
  /** Nodes that were known before the restart. */
  | { type: 'remembered'; nodes: readonly Seen[] }
  /** Asks the nodes which of these programs they have. */
  | { type: 'programs'; names: readonly string[]; searches?: readonly ToolSearch[] }
  | { type: 'tick' }

/** Of a node that is not connected. */
export type AwayState = 'lost' | 'sleeping' | 'waking' | 'broken'

/** The subject of a lever: a whole request, or one derivation of it. */
export interface Target {
  readonly request: string
  readonly derivation: string | undefined
}

export type Lever =
  | { readonly kind: 'boost'; readonly target: Target; readonly priority: number }
  | { readonly kind: 'hold'; readonly target: Target; readonly reason: string }
  | { readonly kind: 'release'; readonly target: Target }
  /** Only of one derivation: a request is cancelled by the event of that name. */
  | { readonly kind: 'cancel'; readonly target: Target }
  | { readonly kind: 'retry'; readonly target: Target; readonly rebind: boolean }
  /** The selector was parsed before. */
  | { readonly kind: 'drain'; readonly order: DrainOrder }
  | { readonly kind: 'undrain'; readonly selector: string }
  /** The selector was parsed before. */
  | { readonly kind: 'slots'; readonly order: SlotsOrder }
  /** The parent has heard what was said here of the selector while it was not reached, and decides from now on. */
  | { readonly kind: 'yield'; readonly of: 'drains' | 'slots'; readonly selector: string }
  /** Only for one derivation. Null: as many as the job asks for. */
  | { readonly kind: 'size'; readonly target: Target; readonly cpus: number | null }

/** A node as it was when it was last connected. */
export interface Seen extends Pick<NodeEntry, 'record' | 'environments' | 'capacity'> {
  readonly seenWallMs: number
  readonly ephemeralMs?: number | undefined
}

export type Effect =
  | { type: 'fact'; fact: Fact }
  /** Look the key up in the cache; answer with `looked-up`. */
  | { type: 'lookup'; job: string; key: Digest }
  /** Countersign and store the result of the attempt, before the facts of this batch. */
  | { type: 'commit'; peerId: string; result: ActionResult; signed: SignedResult }
  /** The node has the outputs of a result that is not committed: it is one of several that are compared, or for its request alone. */
  | { type: 'found'; peerId: string; result: ActionResult }
  /** The desired state of the node changed. */
  | { type: 'desired'; peerId: string }
  /** The parent should be told: something that it is told of has changed. */
  | { type: 'uplink' }
  /** The step looks different for those that watch its request. */
  | { type: 'step'; step: Step }
  | { type: 'request'; request: Request }
  /** Get the entries to a store node; answer with `copied`. */
  | { type: 'copy'; copy: Copy }
  /** Ask the peers whether they have the entries whole; answer with `checked`. */
  | { type: 'check'; attempt: string; asks: readonly Ask[] }

/** Outputs on their way to a store node. */
export interface Copy {
  readonly id: string
  readonly entries: readonly Entry[]
  /** Peers that should have them. */
  readonly from: readonly string[]
  readonly to: string
  /** A request waits for it: where it fails, it is to be known what is nowhere. */
  readonly isAwaited: boolean
}

export interface Ask {
  readonly entry: Entry
  readonly peers: readonly string[]
}

/** A grant as it goes to its node; the driver adds where the inputs are. */
export interface Grant extends EncodedAction {
  readonly attempt: Attempt
  readonly limits: Limits
  readonly name: string
  readonly urls: readonly string[]
  /** For a node that passes it on. */
  readonly terms: Lease['terms']
  /** Features that the job needs. */
  readonly features: readonly string[]
  /** Processors that the job can use; undefined where that is not known any more. */
  readonly cpusMax?: number | undefined
}

/** A requirement class that waits, as nodes below hear of it. */
export interface NamedClass {
  readonly key: string
  readonly requirement: RequirementWire
}

export interface Desired {
  readonly ackSeq: number
  readonly epoch: number
  readonly grants: readonly Grant[]
  /** Leases of this node's own parent. */
  readonly relayed: readonly Lease[]
  /** To be called with each attempt whose grant does not fit the message, and so counts as not sent. */
  readonly defer: (attempt: string) => void
  readonly limits: readonly { readonly attempt: string; readonly limits: Limits }[]
  readonly cancel: readonly string[]
  readonly ack: readonly string[]
  readonly tools: readonly string[]
  readonly searches: readonly ToolSearch[]
  /** Undefined where the node knows them. */
  readonly classes: readonly NamedClass[] | undefined
  /** This node's parent, and so on up to the root. */
  readonly ancestors: readonly NodeRef[]
  readonly leaseMs: number
  /** Processors for attempts that leave their number open. */
  readonly allotments: readonly { readonly attempt: string; readonly cpus: number }[]
  readonly drains: readonly DrainWire[]
  /** Orders of people for the processors of the node, or of nodes below it. */
  readonly slots: Pick<DesiredMessage, 'slots' | 'slotOrders'>
  /** Attempts below the node that come before others of their machine. */
  readonly claims: NonNullable<DesiredMessage['claims']>
}

/** What a parent says of its process when a connection begins. */
export interface ParentProcess {
  readonly peerId: string
  /** Random at each start. */
  readonly boot: string
  /** How long it has been running. Earlier versions do not say. */
  readonly upMs?: number | undefined
}
