/**
 * Requests with their steps, and jobs with their attempts. They are durable: only `State.evolve` changes them, by facts.
 * What is marked as volatile is made anew after a restart.
 */
import type { EncodedAction } from '../../wire/jobs/action.ts'
import type { AttemptState, Failure, WaitClass } from '../../wire/api/api.ts'
import type { BuildReport } from '../../wire/jobs/build-report.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import type { Derivation, ResolvedDerivation } from '../../wire/jobs/derivation.ts'
import type { Isolation, Userland } from '../../wire/jobs/environment.ts'
import type {
  Built,
  BytesMoved,
  LostCause,
  NodeRef,
  Phases,
  RequestWire,
  VoteWire,
} from '../../wire/work/journal-records.ts'
import type { ActionResult, Measured, Usage } from '../../wire/jobs/result.ts'
import { sameEntry, type Entry } from '../../wire/core/tree.ts'
import type { Fetched, FinishedAttempt } from '../../wire/work/work-messages.ts'
import type { Estimate } from './estimates.ts'
import type { Requirement } from './requirement.ts'
import type { PagedMap } from './paged-map.ts'

/** How often a step's lost output may make it run again within one request. */
export const REWINDS_MAX = 3

/** A person's order to start no further attempt. */
export interface Hold {
  readonly reason: string
  readonly by: string
  readonly atWall: number
}

/** A person's order for the processors of a job. */
export interface Slots {
  readonly cpus: number
  readonly by: string
  readonly atWall: number
}

/** The outputs of a step come from a revoked node. */
interface Distrust {
  /** Peer id of that node. */
  readonly node: string
  /** The node made it itself. */
  readonly isDirect: boolean
  /** The step has begun anew since; otherwise it is as it was. */
  readonly isRebuilt: boolean
}

/** A client that sends its jobs to slots, through the node `holder`. */
export interface SessionRef {
  readonly id: string
  readonly holder: string
}

/** The state of a job that holds CPUs of a worker for a session: see make-slot.ts. */
interface Slot {
  /** One of the steps that the slot is for. */
  readonly like: Step
  /** Attempts in the slot whose end has not been reported. */
  readonly running: Set<Attempt>
  /** Volatile. */
  isRecalled: boolean
}

/** One derivation of one request. */
export interface Step {
  /** The job id in the user interface; derived from request and derivation. */
  readonly id: string
  readonly request: Request
  readonly derivation: Derivation
  readonly index: number
  /** The request asks for its outputs. */
  readonly isWanted: boolean
  /** Steps that take an output of this one. */
  readonly dependents: Step[]
  readonly dependencies: Step[]
  /**
   * A step of a request in parts that came without dependencies and dependents, and is not compared. Like a request of its
   * own, it may use any userland. Set once.
   */
  isIndependent: boolean
  /** The session of its part. Set once. */
  session: SessionRef | undefined
  /** The root runs the job, although the step has a session. */
  isDurable: boolean
  /** Steps on the longest way from here to a wanted output: what holds up most goes first. */
  height: number
  /** Volatile: estimated ms from its start to the end of its graph, on machines of speed 1. */
  criticalMs: number
  /**
   * `blocked`: waits for inputs. `open`: waits at `job`. `skipped`: something it needs has failed.
   */
  phase: 'blocked' | 'open' | 'done' | 'failed' | 'skipped' | 'cancelled'
  /** Only for a step of a request in parts that has ended. */
  ending: Ending | undefined
  job: Job | undefined
  /** Volatile: when it came to `job`. */
  joinedMs: number
  /** Jobs of earlier runs, before a rewind. */
  readonly earlier: Job[]
  key: Digest | undefined
  outputs: Readonly<Record<string, Entry>> | undefined
  /** Store nodes that have all of its outputs, by peer id; kept for wanted steps. */
  readonly stores: Map<string, string>
  /** Another run gave other outputs. */
  hasDiverged: boolean
  /** Nodes that made just these outputs, where more than one was asked; 0 where not. */
  agreed: number
  /** The builders of the outputs; empty for outputs of older versions. */
  builtBy: readonly Built[]
  /** The key under which its outputs were made. */
  madeAs: Digest | undefined
  /** The builders of earlier, different outputs: other steps may have been built from them. */
  replaced: readonly Built[]
  /** Why what it had, or still has, counts no more. */
  distrust: Distrust | undefined
  action: Digest | undefined
  log: BlobRef | undefined
  exitCode: number
  cached: boolean
  rewinds: number
  /** Set by a rewind: the cache would only repeat the claim whose bytes are lost. */
  rebuild: boolean
  failure: Failure | undefined
  /** The priority that a person gave the step. */
  boost: number | undefined
  hold: Hold | undefined
  slots: Slots | undefined
}

/** How a step ended, as the counts of its request have it. Each end of a step is another object. */
export interface Ending {
  readonly kind: 'built' | 'cached' | 'failed' | 'cancelled'
  /** The attempt that built it. */
  readonly attempt: Attempt | undefined
}

/**
 * The additional state of a request that is submitted in parts. Its counts are kept up to date (tally.ts), because every
 * part is answered with them.
 */
export interface InParts {
  /** It takes further parts. Once closed it never opens again, not even for a retry. */
  isOpen: boolean
  readonly partIds: string[]
  /** Volatile while the request is open. */
  report: BuildReport | undefined
  /** Steps that are blocked or open. */
  readonly unfinished: Set<Step>
  readonly failed: Set<Step>
  readonly sums: Record<Ending['kind'] | 'serialMs' | 'ranLocally', number>
}

export interface Request {
  /** The graph of a request in parts is empty here: see `graphOf`. */
  readonly wire: RequestWire
  /** Undefined for a request that was submitted whole. */
  readonly inParts: InParts | undefined
  /** Order of acceptance. */
  readonly seq: number
  readonly steps: PagedMap<Step>
  /** The memory that the steps take, in derivations of the usual size: see crowding.ts. */
  weight: number
  state: 'active' | 'done' | 'failed' | 'cancelled'
  /** Steps that are blocked or open. */
  unsettledCount: number
  failedCount: number
  /** Steps that ended as cancelled. */
  cancelledCount: number
  /** Replaces the priority that it was submitted with. */
  boost: number | undefined
  hold: Hold | undefined
  /** A part of the request is tried again after its end: earlier failures do not end that part. */
  isPartial: boolean
  detachable: boolean
  /** The client keeps a copy of what was asked for. */
  takesCopy: boolean
  /** By system: the one userland that its objects are built with. */
  readonly bindings: Map<string, Userland>
  readonly bytes: { peer: number; mirror: number; local: number }
  /** Volatile: processor ms of its steps that were ahead when that was worked out last, and their number. */
  ahead: { readonly cpuMs: number; readonly count: number }
  /** Volatile: the owner's counter when the request was accepted or recovered. */
  rootBytesBefore: number
  /** Bytes through the owner while the request ran; known at its end. */
  rootBytes: number
  endedAtWall: number | undefined
  /** Replicas when it was done; undefined before, and for requests of journals that did not count them. */
  replicasAtEnd: number | undefined
  readonly notices: string[]
}

/** One resolved derivation that some step needs, from waiting to done. */
export interface Job {
  readonly id: string
  readonly key: Digest
  readonly resolved: ResolvedDerivation
  /** No stored result is used: the output of that was lost. */
  readonly rebuild: boolean
  /** Names of the secrets that its build is given; sorted, no duplicates. */
  readonly credentials: readonly string[]
  /** The job is for one request alone: it uses no stored result, and its own is not stored. */
  readonly isPrivate: boolean
  /** Set once, for a slot. */
  slot: Slot | undefined
  /** Volatile: its shape, while it waits for its client to send it to a slot. */
  shape: Digest | undefined
  /** Volatile: the cache has a result, which a report from a slot does not replace. */
  keepsCached: boolean
  /** Steps that it is run for. */
  readonly waiters: Set<Step>
  /** Steps that show it, also after their end. */
  readonly shownBy: Set<Step>
  readonly attempts: Attempt[]
  phase: 'lookup' | 'waiting' | 'leased' | 'closed'
  /** Failures of the infrastructure so far. */
  infraFailures: number
  /** Nodes that failed it; passed over while others match. */
  readonly avoid: Set<string>
  /** Different nodes that are to build it: the most that any waiter asks for. */
  votesWanted: number
  /** Builds that are compared, in the order in which they became known; each of another node. */
  readonly votes: VoteWire[]
  /** Volatile: stored results that no waiter could use. */
  passedOver: readonly ActionResult[]
  /** The memory that the job gets after it ran out of it; 0 if it did not. */
  memoryFloorBytes: number
  /** Volatile: not granted before this time. */
  notBeforeMs: number
  /** Volatile: since when it waits. */
  waitingSinceMs: number
  /** Volatile: the queue that it waits in. */
  queue: string | undefined
  /** Volatile: who is charged for the processors of its live attempts; undefined while it has none. */
  charge: Charge | undefined
  /** Volatile: nodes that an input has no way to. */
  cut: ReadonlySet<string>
  /** Volatile: nodes that refused the job, by peer id; it is not granted to them, as to those of `cut`. */
  refusedBy: ReadonlyMap<string, Refusal>
}

/** Processors that count for users, in equal parts. */
interface Charge {
  readonly users: readonly string[]
  /** The part of each user, in millionths of a processor. */
  readonly part: number
}

/** A node's word that it would not begin something. */
export interface Refusal {
  /** The name of the node. */
  readonly node: string
  readonly reason: string
  readonly untilMs: number
}

/** The start and the estimate from which the expected end of an attempt is worked out. */
export interface Expected {
  /** On this machine's own clock, unlike the wall time of the grant. */
  readonly begunMs: number
  readonly estimate: Estimate | undefined
  readonly askedAtMs: number
}

export interface Attempt {
  readonly id: string
  readonly job: Job
  readonly n: number
  /** The attempt of the slot that it runs in. That one has the lease and the resources. */
  readonly inSlot: string | undefined
  /** The node that holds the lease; it may have passed it on. */
  node: NodeRef
  /** The machine that runs the attempt, if the holder passed the lease on and has named it. */
  runner: NodeRef | undefined
  /** Which start of the holder it was granted to. */
  boot: string
  readonly system: string
  /** The machine's own system, where it emulates the other. */
  readonly machine: string | undefined
  readonly isolation: Isolation
  /** The node's own kernel, for a virtual machine that brings none. */
  readonly kernel: Digest | undefined
  readonly label: string
  readonly action: Digest
  readonly userland: Userland | null
  readonly cpus: number
  readonly memoryBytes: number
  readonly diskBytes: number
  readonly startedAtWall: number
  state: AttemptState
  phases: Phases
  /** Why it does not go on, as its node says. */
  waitsFor: string | undefined
  /** How much of its inputs has come, where that takes long. */
  fetched: Fetched | undefined
  usage: Usage | null
  measured: Measured | undefined
  bytes: BytesMoved
  error: string | null
  /** Why it is lost; undefined for all others, and for those of older journals. */
  cause: LostCause | undefined
  log: BlobRef | null
  exitCode: number | null
  endedAtWall: number | undefined
  /** Volatile: processors that it has now, between the least and the most that its job asks for. */
  allotted: number
  /** Volatile, monotonic: when that was changed last. */
  allottedAtMs: number
  /** Volatile: the journal's sequence number of its last change; nothing about it is sent before that is synced. */
  factSeq: number
  /** Volatile, monotonic: when exclusivity ends; moved by every exchange with the node. */
  leaseUntilMs: number
  /** Volatile: the node has said that it knows it. */
  confirmed: boolean
  /** Volatile: `seq` of the last message to the node that held the grant; 0 for none on this connection. */
  sentSeq: number
  /** Volatile: the class that its job waited in; undefined for a grant of an earlier life. */
  waitedIn: Requirement | undefined
  /** Volatile: its action, from the grant until the lease is sent for the first time. */
  unsent: EncodedAction | undefined
  /** Volatile: how long it is expected to run; undefined until that is asked for. */
  expected: Expected | undefined
  /** Volatile: the URLs of a fetch, as the requests that waited for it at the grant named them. */
  urls: readonly string[] | undefined
  /** Volatile: the holder has lost the connection to the machine, and another node may report the attempt. */
  isAway: boolean
  /** Volatile: the outcome of an attempt whose inputs were missing, while the nodes that should have them are asked. */
  missing: FinishedAttempt | undefined
}

/**
 * The attempt was granted before this node was restarted: it may have been started since, and have ended under another
 * parent.
 */
export const isOfEarlierLife = ({ waitedIn, confirmed }: Attempt): boolean =>
  waitedIn === undefined && !confirmed

/** The cut of a job whose inputs every node can get, as far as is known. */
export const NOWHERE: ReadonlySet<string> = new Set()
/** No node refuses the job. */
export const NOBODY: ReadonlyMap<string, Refusal> = new Map()

/** The machine that runs the attempt, as far as it is known. */
export function runnerOf(attempt: Attempt): NodeRef {
  return attempt.runner ?? attempt.node
}

/** The users that the job is run for, or was; each once. */
export function usersOf({ waiters, shownBy }: Job): string[] {
  const steps = waiters.size > 0 ? waiters : shownBy
  if (steps.size === 1) for (const { request } of steps) return [request.wire.user]
  return [...new Set([...steps].map(({ request }) => request.wire.user))]
}

/** The priority of the step: its own, else that of its request as it is now. */
export function priorityOf({ boost, request }: Step): number {
  return boost ?? request.boost ?? request.wire.priority
}

/** Since when the step waits for a node: a job may have waited for others before the step came to it. */
export function waitingSinceOf({ joinedMs }: Step, { waitingSinceMs }: Job): number {
  return Math.max(joinedMs, waitingSinceMs)
}

/** The hold of the step: its own, else that of its request. */
export function holdOfStep({ hold, request }: Step): Hold | undefined {
  return hold ?? request.hold
}

/** The hold of the job: a job is held while all its waiters are. */
export function holdOf(job: Job): Hold | undefined {
  let found: Hold | undefined
  for (const step of job.waiters) {
    const hold = holdOfStep(step)
    if (hold === undefined) return undefined
    found ??= hold
  }
  return found
}

/** Whether neither job nor node is to blame: the node would not begin it, is being emptied, or is revoked. */
export function isNobodysFailure(cause: LostCause | undefined): boolean {
  return cause === 'refused' || cause === 'drained' || cause === 'revoked'
}

/** Whether the attempt holds a lease. */
export function isLive(attempt: Attempt): boolean {
  switch (attempt.state) {
    case 'leased':
    case 'fetching':
    case 'building':
    case 'uploading':
      return true
    case 'done':
    case 'failed':
    case 'lost':
    case 'cancelled':
    case 'superseded':
      return false
  }
}

/** Whether the step has not ended. */
export function isAhead({ phase }: Pick<Step, 'phase'>): boolean {
  return phase === 'blocked' || phase === 'open'
}

/** The steps that have not ended. For a request in parts this does not depend on how many have. */
export function unfinishedOf({ inParts, steps }: Request): IteratorObject<Step> {
  return inParts?.unfinished.values() ?? steps.values().filter(isAhead)
}

const UNBOUND: ReadonlyMap<string, Userland> = new Map()

/** By system: the userland that the step has to be built with. */
export function bindingsOfStep({ isIndependent, request }: Step): ReadonlyMap<string, Userland> {
  return isIndependent ? UNBOUND : request.bindings
}

/** Jobs of all its runs, the oldest first. */
export function runsOf({ earlier, job }: Step): readonly Job[] {
  return job === undefined ? earlier : [...earlier, job]
}

/** Why a job waits, in one code and one sentence. */
export interface WaitReason {
  readonly class: WaitClass
  readonly text: string
  /** In a few words, for lists. */
  readonly brief?: string
}

/** Whether two runs gave the same. */
export function sameOutputs(
  a: Readonly<Record<string, Entry>>,
  b: Readonly<Record<string, Entry>>,
): boolean {
  const names = Object.keys(a)
  return (
    names.length === Object.keys(b).length &&
    names.every((name) => {
      const left = a[name]
      const right = b[name]
      return left !== undefined && right !== undefined && sameEntry(left, right)
    })
  )
}

/** A failure that no node is to blame for. */
export function failureOf(step: Step, code: string, message: string): Failure {
  return { job: step.id, name: step.derivation.name, code, message, node: null, logTail: '' }
}
