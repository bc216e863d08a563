/**
 * Drives the pure scheduler: turns inputs into events, and effects into journal writes, messages and action cache
 * entries.
 *
 * Journal records (facts) are group-committed: during a write, events are still applied, and their effects wait for the
 * next one. Nothing that depends on a record leaves the node before that record is on disk.
 */
import { getHeapStatistics } from 'node:v8'
import type { Logger } from 'pino'
import type { BackgroundTasks } from '../../../base/background-tasks.ts'
import { preciseNowMs, sleep, type Clock } from '../../../base/clock.ts'
import { MeshError } from '../../../base/errors.ts'
import { EventRateMeter } from '../../../base/rate.ts'
import type { ActionCache } from '../../../store/results/action-cache.ts'
import type { BlobRef, Digest } from '../../../wire/core/digest.ts'
import type { JournalRecord, RequestWire } from '../../../wire/work/journal-records.ts'
import {
  machinesOfResult,
  verifySignedResult,
  type ActionResult,
  type SignedResult,
} from '../../../wire/jobs/result.ts'
import type { Signer } from '../../../wire/core/signature.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import type { SyncMessage } from '../../../wire/work/work-messages.ts'
import { latestBuildTimeWall } from '../../../scheduler/state/built-by.ts'
import { checkGraph } from '../../../scheduler/state/check-request.ts'
import { checkNoRedefinitions, requestForPart } from '../../../scheduler/state/destination.ts'
import { LoadHistory } from './history.ts'
import { JobMetrics } from './job-metrics.ts'
import type { Attempt, StepOutcome, Request, Step } from '../../../scheduler/state/model.ts'
import type { NodeEntry } from '../../../scheduler/state/node-entry.ts'
import type {
  BlobCheckQuery,
  OutputCopy,
  PathQuestion,
  Prefetch,
  UnrecordedRuns,
  DesiredNodeState,
  Effect,
  Event,
  EventTime,
} from '../../../scheduler/state/events.ts'
import type { BlobHolderLookup } from '../../../scheduler/queue/input-reachability.ts'
import { Scheduler } from '../../../scheduler/scheduler.ts'
import type { FairShareOptions } from '../../../scheduler/queue/shares.ts'
import { lookUp, type Lookup } from './cache-lookups.ts'
import { DeadlineTimer } from './deadline-timer.ts'
import type { Journal } from '../../state/durable-state.ts'
import { compactionFilterOf, snapshotOf } from '../journal/compaction-filter.ts'
import { TimelineRecorder } from './timeline.ts'
import type { SlotJob } from '../../../wire/work/slot-leases.ts'
import { compressInMemory } from './compress-in-memory.ts'
import { weightMaxFor } from '../../../scheduler/state/admission-limits.ts'
import { isNewPiece } from '../../../scheduler/work/graph-assembler.ts'
import type { GraphPiece } from '../../../wire/jobs/graph-pieces.ts'

/** Delay before retrying a failed journal write. */
const JOURNAL_RETRY_MS = 1_000
/** Minimum journal length for compaction at startup, which also requires half of the records to be obsolete. */
const COMPACT_LENGTH_MIN = 10_000
/** Minimum journal length for background compaction, which also requires two thirds of it to be obsolete. */
const COMPACT_RUNNING_LENGTH_MIN = 100_000
/** Maximum number of pages of finished jobs compressed at a time. Each page takes a few milliseconds. */
const ARCHIVED_PAGES_MAX = 8

const LARGE_GRAPH_HINTS = [
  'wait for other requests to end, or submit a part of the graph with -A NAME',
  "the limit grows with the root's heap: start it with NODE_OPTIONS=--max-old-space-size=MIB",
]

/** The channel that sends a node its desired state. */
export interface DesiredStateChannel {
  /** Signals that the desired state may have changed. The channel reads that state once it is ready to send. */
  requestDesired(): void
}

export interface RequestWatcher {
  onStep(step: Step): void
  /** Called, possibly repeatedly, once the end of an open request's step is on disk. */
  onEnded?(step: Step, ending: StepOutcome): void
  onRequest(): void
}

/** How long `learnPrograms` waits for nodes that have not reported which programs they have, and how often it checks. */
const PROGRAMS_MS = 2_000
const PROGRAMS_LOOK_MS = 20

export interface SchedulerDriverDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly tasks: BackgroundTasks
  readonly journal: Journal
  readonly actions: ActionCache
  /** Returns whether a result is still trusted; its builder may have been revoked. */
  readonly isTrusted: (result: ActionResult) => boolean
  /** Returns whether the mesh's policy accepts results from this builder or lender. */
  readonly mayBuild: (peerId: string) => boolean
  readonly signer: Signer
  /** Returns the blob bytes that this node has sent and received since startup. */
  readonly ownBlobBytes: () => number
  /** Called for each committed or cached result, with the node that should have its outputs. */
  readonly onResult: (result: ActionResult, peerId: string) => void
  readonly onFailureLog?: (attempt: string, log: BlobRef) => void
  readonly onUnrecorded?: (runs: UnrecordedRuns) => void
  /** Called when a request ends, possibly more than once. */
  readonly onRequestEnd?: ((request: Request) => void) | undefined
  /** Called when jobs start waiting for a node. */
  readonly onWaiting?: () => void
  /** Returns the peer ids of a blob's known providers. */
  readonly providersOf: BlobHolderLookup
  /** Called when the scheduler wants blobs copied or checked. They report back with `copied` and `checked` events. */
  readonly onCopy: (copy: OutputCopy) => void
  readonly onCheck: (attempt: string, asks: readonly BlobCheckQuery[]) => void
  readonly onPrefetch?: (prefetch: Prefetch) => void
  /** Called with a question about Nix store paths, which an `agreed` event answers. */
  readonly onAgree: (question: PathQuestion) => void
  /** Whether this node has parents, whose leases it relays. */
  readonly hasParents: boolean
  /** False if other nodes cannot dial this node. */
  readonly takesChildren?: boolean
  /** Fraction of finished jobs to rebuild on idle nodes, from 0 (the default) to 1. */
  readonly auditShare?: number
  /** Fair-share options. By default all users have equal shares. */
  readonly shares?: FairShareOptions
  /** Called when this node's state should be reported to its parent. */
  readonly onUplink: () => void
  /** Fetches countersigned results from the ancestors' action caches; empty without a parent. */
  readonly resultsAbove: (keys: readonly Digest[]) => Promise<readonly SignedResult[]>
  readonly onCommitted: (signed: SignedResult, result: ActionResult) => void
}

type Commit = Extract<Effect, { type: 'commit' }>

/** The journal records and results of one write, and the effects that wait for it. */
interface Batch {
  readonly effects: Effect[]
  readonly facts: JournalRecord[]
  readonly commits: Commit[]
  /** Steps of open requests that this batch ends. */
  readonly endings: (readonly [Step, StepOutcome])[]
  /** The results to store in the action cache; excludes results that were reported too late. */
  readonly stored: Commit[]
  /** Callbacks to run once the batch is on disk. */
  readonly waiting: (() => void)[]
}

const newBatch = (): Batch => ({
  effects: [],
  facts: [],
  commits: [],
  endings: [],
  stored: [],
  waiting: [],
})

export class SchedulerDriver {
  readonly scheduler: Scheduler
  /** Whether this node is below a root, which coordinates requests while it is reachable. */
  readonly hasParents: boolean
  readonly #deps: SchedulerDriverDeps
  readonly #ports = new Map<string, DesiredStateChannel>()
  readonly #watchers = new Map<string, Set<RequestWatcher>>()
  #batch = newBatch()
  #isFlushing = false
  #isCompacting = false
  #onCompaction: ((compacting: Promise<void>) => void) | undefined
  #syncedSeq = 0
  readonly #timer: DeadlineTimer
  #isStopped = false
  /** Rates at which attempts start and end. */
  readonly #started = new EventRateMeter()
  readonly #ended = new EventRateMeter()
  readonly jobMetrics = new JobMetrics()
  readonly history = new LoadHistory()
  readonly timeline: TimelineRecorder
  /** The current journal write error, if any. */
  problem: string | undefined

  constructor(deps: SchedulerDriverDeps) {
    this.#deps = deps
    const { signer, providersOf, hasParents, takesChildren, auditShare = 0, shares } = deps
    this.hasParents = hasParents
    this.scheduler = new Scheduler({
      selfId: signer.peerId,
      providersOf,
      hasParents,
      ...(takesChildren === undefined ? {} : { takesChildren }),
      auditShare,
      weightMax: weightMaxFor(getHeapStatistics().heap_size_limit),
      ...(shares === undefined ? {} : { shares }),
    })
    this.timeline = new TimelineRecorder(this.scheduler.state)
    this.#timer = new DeadlineTimer(deps.clock, () => this.apply({ type: 'tick' }))
  }

  /** Replays the journal and begins a new epoch. Resolves when that is durable. */
  async start(): Promise<void> {
    const { journal } = this.#deps
    for await (const fact of journal.replay()) this.scheduler.replay(fact)
    if (this.#isLong(COMPACT_LENGTH_MIN, 2)) await this.#compaction()()
    this.#take(this.scheduler.recover(this.moment()))
    await this.synced()
  }

  /** Returns whether to compact: the journal is too big, or has `length` records and `times` times the needed number. */
  #isLong(length: number, times: number): boolean {
    const { requests, steps, attempts } = this.scheduler.state
    const needed = requests.size * 4 + steps.size * 4 + attempts.size * 2
    const { journal } = this.#deps
    return journal.isLarge === true || journal.length >= Math.max(length, times * needed)
  }

  /** Returns a function that drops obsolete records. Run it only once the current state is fully journaled. */
  #compaction(): () => Promise<void> {
    const { state } = this.scheduler
    const isNeeded = compactionFilterOf(state)
    const learnt = snapshotOf(state, this.#deps.clock.wallMs())
    return () => this.#deps.journal.compact(isNeeded, learnt)
  }

  /** Compacts the journal after the next batch, since only `#flush` knows when the state is fully journaled. */
  async #compactMeanwhile(): Promise<void> {
    this.#isCompacting = true
    try {
      await new Promise<void>((resolve) => (this.#onCompaction = resolve))
    } finally {
      this.#isCompacting = false
    }
  }

  moment(): EventTime {
    const { clock, ownBlobBytes } = this.#deps
    return { nowMs: clock.nowMs(), wallMs: clock.wallMs(), ownBlobBytes: ownBlobBytes() }
  }

  /** Accepts a request or part, and returns its request once durable. Throws MESH0202-0211, MESH0303 or MESH0604. */
  async submit(wire: RequestWire): Promise<Request | undefined> {
    if (wire.piece !== undefined) return this.#submitPiece(wire, wire.piece)
    const { state } = this.scheduler
    if (state.requestOrPart(wire.id) === undefined) this.#check(wire)
    this.apply({ type: 'submit', request: wire })
    // Fall back to the enclosing request, since a cancelled request remembers only a limited number of its parts.
    const request = state.requestOrPart(wire.id) ?? state.requestOrPart(wire.partOf ?? '')
    await this.synced()
    return request
  }

  async #submitPiece(wire: RequestWire, piece: GraphPiece): Promise<Request | undefined> {
    const { state } = this.scheduler
    if (this.#isStopped) throw new MeshError('MESH0108', 'this node is stopping')
    if (isNewPiece(state, wire, piece)) {
      const { user, graph } = wire
      const why = this.scheduler.whyFull({ user, graph, ...(wire.id === piece.of && piece) })
      if (why !== undefined) throw new MeshError('MESH0303', why, { hints: LARGE_GRAPH_HINTS })
      this.apply({ type: 'submit', request: wire })
    }
    await this.synced()
    return state.requests.get(piece.of)
  }

  #check(wire: RequestWire): void {
    checkGraph(wire.graph)
    if (this.#isStopped) throw new MeshError('MESH0108', 'this node is stopping')
    const { user, partOf } = wire
    const to = partOf === undefined ? undefined : requestForPart(this.scheduler.state, wire, partOf)
    if (to?.kind === 'cancelled') return
    if (to?.kind === 'open') checkNoRedefinitions(to.request, wire.graph)
    const why = this.scheduler.whyFull({ user, graph: to?.kind === 'open' ? to.graph : wire.graph })
    if (why !== undefined) throw new MeshError('MESH0303', why)
  }

  apply(event: Event): void {
    this.#applyAll([event])
  }

  #applyAll(events: readonly Event[]): void {
    if (this.#isStopped) return
    const startedMs = preciseNowMs()
    const effects = this.scheduler.applyAll(events, this.moment())
    this.jobMetrics.events.add((preciseNowMs() - startedMs) / 1000)
    this.#take(effects)
  }

  /** Resolves when each connected node has reported which of the programs it has, or after `PROGRAMS_MS`. */
  async learnPrograms(question: Extract<Event, { type: 'programs' }>): Promise<void> {
    const { clock } = this.#deps
    const untilMs = clock.nowMs() + PROGRAMS_MS
    this.apply(question)
    while (!this.scheduler.programSearch.isKnown(question.names) && clock.nowMs() < untilMs)
      await sleep(clock, PROGRAMS_LOOK_MS)
  }

  /** Applies the event, and resolves when its journal records are on disk. */
  async applyDurably(event: Event): Promise<void> {
    this.apply(event)
    await this.synced()
  }

  attach(
    record: PeerRecord,
    version: NodeEntry['version'],
    boot: string,
    channel: DesiredStateChannel,
  ): void {
    this.#ports.set(record.peerId, channel)
    this.apply({ type: 'node-up', record, version, boot })
  }

  detach(peerId: string, channel: DesiredStateChannel, note: string): void {
    if (this.#ports.get(peerId) !== channel) return
    this.#ports.delete(peerId)
    this.apply({ type: 'node-down', peerId, note })
  }

  sync(peerId: string, message: SyncMessage): void {
    const results = new Map<string, ActionResult>()
    const known = this.scheduler.nodes.get(peerId)?.finished
    for (const { attempt, outcome, runner } of message.finished) {
      // A result is resent until acknowledged, so skip duplicates.
      if (outcome.kind !== 'built' || known?.has(attempt) === true) continue
      // Skip attempts that this node only relayed; the coordinator that granted them verifies their results.
      if (!this.scheduler.state.attempts.has(attempt)) continue
      const result = this.#open(outcome.result, {
        attempt,
        peerId,
        runner: runner?.peerId ?? peerId,
      })
      if (result !== undefined) results.set(attempt, result)
    }
    this.apply({ type: 'sync', peerId, message, results })
  }

  /** Applies a worker's report of direct jobs. The caller has checked that `sender` is the worker or its relay. */
  slotReport(peerId: string, told: readonly SlotJob[], sender: string): void {
    const jobs = told.map((job) => {
      if (job.finished?.outcome.kind !== 'built') return job
      const { attempt, outcome } = job.finished
      return {
        ...job,
        result: this.#open(outcome.result, { attempt, peerId: sender, runner: peerId }),
      }
    })
    this.apply({ type: 'slot-report', peerId, jobs })
  }

  /** Verifies a signed result. Returns undefined if it is invalid, which the scheduler treats as a node failure. */
  #open(
    signed: SignedResult,
    { attempt, peerId, runner }: Record<'attempt' | 'peerId' | 'runner', string>,
  ): ActionResult | undefined {
    const { isTrusted, mayBuild, log } = this.#deps
    try {
      const result = verifySignedResult(signed, { countersigned: false, from: peerId })
      const isAllowed = isTrusted(result) && machinesOfResult(result).every(mayBuild)
      if (result.builder.peerId === runner && isAllowed) return result
    } catch (error) {
      log.warn({ err: error, peer: peerId, attempt }, 'result was refused')
    }
    return undefined
  }

  /** Counts the node's leased jobs that this message newly reports as finished. */
  endedBy(peerId: string, { finished }: SyncMessage): number {
    const { nodes, state } = this.scheduler
    const node = nodes.get(peerId)
    return finished.filter(({ attempt: id, outcome }) => {
      if (node === undefined || (outcome.kind !== 'built' && outcome.kind !== 'failed'))
        return false
      const attempt = state.attempts.get(id)
      if (attempt !== undefined) return node.attempts.has(attempt)
      const relayed = node.relayed.get(id)
      return relayed !== undefined && relayed.finished === undefined
    }).length
  }

  /** Returns the node's desired state, limited to decisions that are on disk. */
  desiredOf(peerId: string, seq: number): DesiredNodeState | undefined {
    return this.scheduler.desiredOf(peerId, this.#syncedSeq, seq, this.#deps.clock.nowMs())
  }

  watch(request: string, watcher: RequestWatcher): Disposable {
    const watchers = this.#watchers.getOrInsertComputed(request, () => new Set())
    watchers.add(watcher)
    return {
      [Symbol.dispose]: () => {
        watchers.delete(watcher)
        if (watchers.size === 0) this.#watchers.delete(request)
      },
    }
  }

  /** Resolves when the condition holds, which is checked at each change of the request, or after `limitMs`. */
  async until(request: Request, limitMs: number, holds: () => boolean): Promise<void> {
    if (holds()) return
    const { promise, resolve } = Promise.withResolvers<void>()
    const timer = this.#deps.clock.setTimer(limitMs, resolve)
    using _ = this.watch(request.wire.id, {
      onStep: () => undefined,
      onRequest() {
        if (holds()) resolve()
      },
    })
    await promise
    timer.cancel()
  }

  async stop(): Promise<void> {
    await this.synced()
    this.#isStopped = true
    this.#timer.stop()
  }

  #take(effects: readonly Effect[]): void {
    const batch = this.#batch
    const nowMs = this.#deps.clock.nowMs()
    for (const effect of effects) {
      batch.effects.push(effect)
      if (effect.type === 'fact') {
        batch.facts.push(effect.fact)
        this.#count(effect.fact, nowMs)
      } else if (effect.type === 'commit') {
        batch.commits.push(effect)
        if (!this.#isLate(effect)) batch.stored.push(effect)
      } else if (effect.type === 'step') {
        const { ending } = effect.step
        if (ending !== undefined) batch.endings.push([effect.step, ending])
      }
    }
    this.#arm()
    if (this.#batch.effects.length > 0 && !this.#isFlushing) void this.#flush()
  }

  /** Resolves when everything applied so far is on disk. */
  synced(): Promise<void> {
    if (this.#batch.effects.length === 0 && !this.#isFlushing) return Promise.resolve()
    return new Promise((resolve) => {
      this.#batch.waiting.push(resolve)
      if (!this.#isFlushing) void this.#flush()
    })
  }

  async #flush(): Promise<void> {
    this.#isFlushing = true
    // Events of one turn of the event loop share a write.
    await Promise.resolve()
    while (this.#batch.effects.length > 0 || this.#batch.waiting.length > 0) {
      const batch = this.#batch
      this.#batch = newBatch()
      const seq = this.scheduler.state.factSeq
      if (!this.#isCompacting && this.#isLong(COMPACT_RUNNING_LENGTH_MIN, 3))
        this.#deps.tasks.run('journal-compaction', () => this.#compactMeanwhile())
      const compact = this.#onCompaction && this.#compaction()
      await this.#write(batch)
      if (compact !== undefined) {
        this.#onCompaction?.(compact())
        this.#onCompaction = undefined
      }
      this.#syncedSeq = seq
      for (const resolve of batch.waiting) resolve()
      for (const [step, ending] of batch.endings)
        for (const watcher of this.#watchers.get(step.request.wire.id) ?? [])
          watcher.onEnded?.(step, ending)
      this.#release(batch.effects)
      this.archive()
    }
    this.#isFlushing = false
  }

  /** Compresses some finished jobs in memory. Called after each write, and each heartbeat for jobs that queries unpacked. */
  archive(): void {
    this.scheduler.state.archive.shrink(compressInMemory, ARCHIVED_PAGES_MAX)
  }

  #count(fact: JournalRecord, nowMs: number): void {
    const { type } = fact
    if (
      (type === 'granted' && fact.slotFor !== undefined) ||
      (type === 'ended' && fact.isSlot === true)
    )
      return
    if (type === 'granted') this.#started.add(nowMs)
    if (type === 'ended') this.#ended.add(nowMs)
    this.jobMetrics.take(fact, this.#attemptOf, nowMs)
  }

  readonly #attemptOf = (id: string): Attempt | undefined => this.scheduler.state.attempts.get(id)

  /** Recent rates of started and ended attempts. */
  get perSecond(): { readonly started: number; readonly ended: number } {
    const nowMs = this.#deps.clock.nowMs()
    return { started: this.#started.perSecond(nowMs), ended: this.#ended.perSecond(nowMs) }
  }

  async #write(batch: Batch): Promise<void> {
    for (;;) {
      try {
        await this.#commit(batch)
        await this.#deps.journal.append(batch.facts)
        this.problem = undefined
        return
      } catch (error) {
        // Nothing that depends on this write proceeds during the retries: stalling is better than losing state.
        this.problem = `the journal cannot be written: ${error instanceof Error ? error.message : String(error)}`
        this.#deps.log.error({ err: error }, 'journal could not be written')
        await sleep(this.#deps.clock, JOURNAL_RETRY_MS)
      }
    }
  }

  /** Stores the batch's results in the action cache, and notifies listeners. */
  async #commit({ commits, stored }: Batch): Promise<void> {
    if (stored.length > 0) await this.#deps.actions.keep(stored)
    for (const { result, peerId } of commits) this.#deps.onResult(result, peerId)
    for (const { signed, result } of stored) this.#deps.onCommitted(signed, result)
  }

  /** Returns whether a result reached the coordinator too long after the end time that it claims. */
  #isLate({ peerId, result }: Commit): boolean {
    const { attempt, endedAtWallMs } = result
    const { endedAtWall = 0 } = this.scheduler.state.attempts.get(attempt) ?? {}
    if (latestBuildTimeWall(result) >= endedAtWall) return false
    // The node was offline, or backdated the result, which would evade a later revocation.
    this.#deps.log.info(
      { peer: peerId, attempt, endedAtWallMs, endedAtWall },
      'result was handed in late, and is not stored',
    )
    return true
  }

  /** Imports results from other coordinators, if they are trusted and pass the caller's filter. */
  async take(
    offered: readonly SignedResult[],
    isMeant: (result: ActionResult, ownerId: string) => boolean,
  ): Promise<readonly SignedResult[]> {
    const taken: SignedResult[] = []
    const results: ActionResult[] = []
    for (const signed of offered) {
      try {
        const result = verifySignedResult(signed, { countersigned: true })
        const ownerId = signed.owner?.peerId ?? ''
        if (!this.#deps.isTrusted(result) || !isMeant(result, ownerId)) continue
        await this.#deps.actions.keep([{ signed, result }])
        this.#deps.onResult(result, result.builder.peerId)
        results.push(result)
        taken.push(signed)
      } catch (error) {
        this.#deps.log.warn({ err: error }, 'a result of another coordinator was refused')
      }
    }
    if (results.length > 0) this.apply({ type: 'found', results })
    return taken
  }

  #release(effects: readonly Effect[]): void {
    const desired = new Set<string>()
    const lookups: Lookup[] = []
    let isToTellParent = false
    for (const effect of effects) {
      switch (effect.type) {
        case 'fact':
          if (effect.fact.type === 'ended' && effect.fact.state === 'failed' && effect.fact.log)
            this.#deps.onFailureLog?.(effect.fact.attempt, effect.fact.log)
          break
        case 'commit':
          break
        case 'found':
          this.#deps.onResult(effect.result, effect.peerId)
          break
        case 'lookup':
          lookups.push(effect)
          break
        case 'agree':
          this.#deps.onAgree(effect.question)
          break
        case 'desired':
          desired.add(effect.peerId)
          break
        case 'uplink':
          isToTellParent = true
          break
        case 'copy':
          this.#deps.onCopy(effect.copy)
          break
        case 'prefetch':
          this.#deps.onPrefetch?.(effect)
          break
        case 'check':
          this.#deps.onCheck(effect.attempt, effect.asks)
          break
        case 'unrecorded':
          this.#deps.onUnrecorded?.(effect)
          break
        case 'step':
          this.timeline.take(effect.step)
          for (const watcher of this.#watchers.get(effect.step.request.wire.id) ?? [])
            watcher.onStep(effect.step)
          break
        case 'request':
          for (const watcher of this.#watchers.get(effect.request.wire.id) ?? [])
            watcher.onRequest()
          if (effect.request.state !== 'active') this.#deps.onRequestEnd?.(effect.request)
          break
      }
    }
    if (lookups.length > 0) void this.#lookUp(lookups)
    for (const peerId of desired) this.#ports.get(peerId)?.requestDesired()
    // Report to the parent last, so that the message includes the local worker's newly started lease.
    if (isToTellParent) this.#deps.onUplink()
  }

  async #lookUp(lookups: readonly Lookup[]): Promise<void> {
    const { log, actions, onResult } = this.#deps
    const askParent = this.hasParents
      ? (keys: readonly Digest[]) => this.#lookUpAbove(keys)
      : undefined
    const events = await lookUp({ log, actions, askParent }, lookups)
    for (const { results } of events)
      for (const result of results) onResult(result, result.builder.peerId)
    this.#applyAll(events)
    if (events.some((event) => event.results.length === 0)) this.#deps.onWaiting?.()
  }

  /** Looks keys up at the parent, and caches the results locally. */
  async #lookUpAbove(keys: readonly Digest[]): Promise<ActionResult[]> {
    const results: ActionResult[] = []
    await this.take(await this.#deps.resultsAbove(keys), (result) => {
      if (!keys.includes(result.jobKey)) return false
      results.push(result)
      return true
    })
    return results
  }

  #arm(): void {
    const next = this.scheduler.nextDeadlineMs()
    if (next !== undefined && !this.#isStopped) this.#timer.wakeAt(next)
  }
}
