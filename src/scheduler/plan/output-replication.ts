/**
 * Replicates requested outputs to two store nodes before their request completes, and repairs them in the background if
 * that times out or a replica is lost.
 *
 * The client's copy counts as a replica. Replica locations are journaled; running copies and retry times are not.
 */
import { COPY_RETRY_MS } from '../../base/copy-retry.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import { blobOf, type Entry } from '../../wire/core/tree.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import { COPIES_WANTED, outputEntriesOf, isStore, type StoreNodes } from '../nodes/stores.ts'
import type { RequestFinisher } from '../work/requests.ts'
import type { StepJobLinker } from '../work/steps.ts'
import type { OutputCopy, Event } from '../state/events.ts'
import { executingNodeOf, hasWorkLeft, type Request, type Step } from '../state/model.ts'

/** Stores inside subtrees are added as copy targets only until there are this many candidates. */
const TAKERS_MAX = 256
/** How long a fully built request waits for replication before it completes anyway. */
export const REPLICATION_WAIT_MS_MAX = 60_000
/** Maximum number of finished requests queued for background repair; the oldest is dropped. */
export const REPLICA_REPAIRS_MAX = 1_000
const COPIES_MAX = 32
const REPAIR_COPIES_MAX = 4
const COPIES_PER_REQUEST_MAX = 2
/** Maximum concurrent copies per request, including slow ones, which COPIES_PER_REQUEST_MAX does not count. */
const COPIES_WITH_SLOW_PER_REQUEST_MAX = 4
/** A copy is slow after this time plus its size at SLOW_BYTES_PER_MS. Another store then gets a copy too. */
const SLOW_MS = 2_000
/** Time after which a copy of a directory, whose size is unknown here, counts as slow. */
const SLOW_DIRECTORY_MS = 15_000
const SLOW_BYTES_PER_MS = 10_000
/** Maximum number of entries per copy, unless a single step has more. */
const COPY_ENTRIES_MAX = 1_000

interface Failed {
  readonly count: number
  readonly againAtMs: number
  /** Set if the store is full of the request's other outputs, which a new node does not change. */
  readonly isCrowded?: true
  /** Set if the store had no room for the copy. The request does not wait for such a store. */
  readonly lacksSpace?: true | undefined
}

/** The replication state of one request. */
interface Care {
  /** When the request stops waiting for replicas; infinity if it has already completed. */
  readonly untilMs: number
  /** Failed copies by the target store's peer id; bounded by the number of nodes. */
  readonly failed: Map<string, Failed>
  problem: string
}

interface Running extends OutputCopy {
  readonly request: Request
  /** The steps being copied, each with its outputs at the start of the copy. */
  readonly steps: ReadonlyMap<Step, Step['outputs']>
  /** When the copy starts to count as slow; its source or target may be unresponsive. */
  readonly slowAtMs: number
}

interface Deps {
  readonly stores: StoreNodes
  readonly requests: RequestFinisher
  readonly steps: StepJobLinker
}

export class OutputReplication {
  readonly #context: SchedulerContext
  readonly #deps: Deps
  /** When `tick` is due; infinity for never. */
  nextDeadlineMs = Number.POSITIVE_INFINITY
  /** Requests that wait for replication, oldest first. */
  readonly #storing = new Map<Request, Care>()
  /** Completed but under-replicated requests, oldest first. */
  readonly #repairs = new BoundedMap<Request, Care>(REPLICA_REPAIRS_MAX)
  readonly #copies = new Map<string, Running>()
  #copyCount = 0
  /** Requests that `plan` has not processed yet. */
  readonly #fresh = new Set<Request>()
  /** Whether `plan` must reconsider all requests. */
  #isDirty = false
  /** Last seen counts of changes to the nodes' capabilities, of node connections, and of lost store nodes. */
  #fleetVersion = 0
  #arrivals = 0
  #losses = 0

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  /** Resumes repair of under-replicated requests after journal replay. */
  recover(): void {
    this.#repairAll()
  }

  /** Describes where a step's outputs are stored; undefined unless the step was requested and is done. */
  describe(step: Step): string | undefined {
    if (!step.isWanted || step.phase !== 'done') return undefined
    const { request } = step
    const names = [...step.stores.values()]
    const stores = names.length === 0 ? [] : [names.join(', ')]
    const holders = [...stores, ...(request.takesCopy ? ['the client'] : [])]
    const kept = `kept by ${holders.join(' and ') || 'no store node'}`
    const isCopied = request.inParts === undefined || request.replicasAtEnd !== undefined
    if (!isCopied || this.#deps.stores.copiesOf(step) >= COPIES_WANTED) return kept
    const care = this.#storing.get(request) ?? this.#repairs.get(request)
    const problem = care === undefined || care.problem === '' ? '' : `; ${care.problem}`
    return this.#storing.has(request)
      ? `${kept}; its request waits for a second copy${problem}`
      : `${kept}; a second copy is made in the background${problem}`
  }

  /** Completes a fully built request, or makes it wait for replication. */
  settle(request: Request): void {
    if (this.#storing.has(request)) {
      this.#fresh.add(request)
      return
    }
    const lacking = this.#lacking(request)
    if (lacking.length === 0 || !this.#isHopeful(lacking)) this.#close(request, lacking)
    else this.#wait(request)
  }

  /** Resumes a request's wait for replication after a restart, since its stores may still reconnect. */
  resume(request: Request): void {
    if (this.#lacking(request).length === 0) this.settle(request)
    else this.#wait(request)
  }

  #wait(request: Request): void {
    const untilMs = this.#context.eventTime.nowMs + REPLICATION_WAIT_MS_MAX
    this.#storing.set(request, { untilMs, failed: new Map(), problem: '' })
    this.#fresh.add(request)
  }

  #lacking(request: Request): Step[] {
    return [...request.steps.values()].filter(
      (step) =>
        step.isWanted && step.phase === 'done' && this.#deps.stores.copiesOf(step) < COPIES_WANTED,
    )
  }

  /** Whether some available store lacks the outputs of one of the steps. */
  #isHopeful(lacking: readonly Step[], care?: Care): boolean {
    for (const peerId of this.#takers())
      if (!care?.failed.get(peerId)?.lacksSpace && lacking.some((step) => !step.stores.has(peerId)))
        return true
    return false
  }

  /** Returns the store nodes that can accept a copy: direct children first, then some in subtrees. */
  #takers(): string[] {
    const takers: string[] = []
    for (const node of this.#context.nodes.values())
      if (node.connected && isStore(node.record) && node.told.state !== 'full')
        takers.push(node.peerId)
    for (const { record } of this.#context.members.stores) {
      if (takers.length >= TAKERS_MAX) break
      takers.push(record.peerId)
    }
    return takers
  }

  #close(request: Request, lacking: readonly Step[]): void {
    const care = this.#storing.get(request)
    this.#storing.delete(request)
    if (lacking.some((step) => this.#deps.stores.copiesOf(step) === 0))
      this.#context.notice(
        request,
        'its outputs are on no store node: the node that made them may drop them; copies are made once a store node is there',
      )
    this.#deps.requests.close(request, 'done')
    this.repair(request, care)
    this.#spareFullStores(request)
  }

  /** Unless a client holds the outputs, a full store would take the missing ones in place of those that it has. */
  #spareFullStores(request: Request): void {
    const { downloads, eventTime } = this.#context
    const care = this.#repairs.get(request)
    const pauseMs = care && downloads.pauseOfCopiesMs(request)
    if (care === undefined || pauseMs === undefined) return
    const againAtMs = eventTime.nowMs + pauseMs
    for (const { stores } of request.steps.values())
      for (const peerId of stores.keys())
        if (this.#isFull(peerId) || care.failed.get(peerId)?.lacksSpace)
          care.failed.set(peerId, { count: 0, againAtMs, isCrowded: true })
  }

  #isFull(peerId: string): boolean {
    const node = this.#context.nodes.get(peerId)
    return node?.connected === true && node.told.state === 'full'
  }

  /** Queues a completed, under-replicated request for repair. `before` carries over its earlier failures. */
  repair(request: Request, before?: Care): void {
    // Old journals do not record replica locations, and outputs of open requests are not replicated.
    if (request.state !== 'done' || request.replicasAtEnd === undefined) return
    if (this.#repairs.has(request) || this.#lacking(request).length === 0) return
    const { failed, problem } = before ?? { failed: new Map<string, Failed>(), problem: '' }
    this.#repairs.set(request, { untilMs: Infinity, failed, problem })
    this.#fresh.add(request)
  }

  /** Reacts to nodes that have connected or been lost since the last call. */
  #catchUp(): void {
    const { marks } = this.#context
    const { stores } = this.#deps
    if (this.#losses !== stores.losses) this.#repairAll()
    if (this.#arrivals !== stores.arrivals)
      // Retry failed copies: the new node may be a usable source or target.
      for (const { failed } of [...this.#storing.values(), ...this.#repairs.values()])
        for (const [peerId, { isCrowded }] of failed) if (!isCrowded) failed.delete(peerId)
    if (this.#arrivals !== stores.arrivals || this.#fleetVersion !== marks.fleetVersion)
      this.#isDirty = true
    this.#losses = stores.losses
    this.#arrivals = stores.arrivals
    this.#fleetVersion = marks.fleetVersion
  }

  #repairAll(): void {
    for (const request of this.#context.state.finished) this.repair(request)
  }

  copied({ copy: id, ok, message, lost, lacksSpace }: Extract<Event, { type: 'copied' }>): void {
    const copy = this.#copies.get(id)
    if (copy === undefined) return
    this.#copies.delete(id)
    this.#isDirty = true
    const { request, to, steps } = copy
    const record = this.#context.recordOf(to)
    const care = this.#storing.get(request) ?? this.#repairs.get(request)
    if (!ok || record === undefined) {
      if (care !== undefined) this.#failed(care, to, message, lacksSpace)
      // Lost outputs of a request that has ended are built again only when a client asks for them.
      if (this.#storing.has(request)) this.#replace(steps, lost)
      return
    }
    care?.failed.delete(to)
    if (this.#context.state.requests.get(request.wire.id) !== request) return
    for (const [step, outputs] of steps) {
      // The step may have been built again meanwhile.
      if (step.outputs !== outputs || step.phase !== 'done') continue
      this.#context.fact({
        type: 'stored',
        request: request.wire.id,
        derivation: step.derivation.name,
        node: { peerId: to, name: record.name },
      })
    }
  }

  /** Rebuilds the steps whose outputs are lost. */
  #replace(steps: Running['steps'], lost: ReadonlySet<Digest>): void {
    for (const [step, outputs] of steps) {
      if (step.outputs !== outputs || step.phase !== 'done') continue
      if (blobsOf(step).some(({ digest }) => lost.has(digest)))
        this.#deps.steps.replace(step, 'who made it does not have it')
    }
  }

  #failed(care: Care, to: string, message: string, lacksSpace?: true): void {
    care.problem = `${this.#context.recordOf(to)?.name ?? to} has no copy yet: ${message}`
    const count = (care.failed.get(to)?.count ?? 0) + 1
    // Once the retries are exhausted, wait until a node connects.
    const waitMs = COPY_RETRY_MS[count - 1] ?? Number.POSITIVE_INFINITY
    care.failed.set(to, { count, againAtMs: this.#context.eventTime.nowMs + waitMs, lacksSpace })
  }

  tick(): void {
    this.#isDirty = true
  }

  /** Completes requests whose wait is over, and starts copies. */
  plan(): void {
    this.#catchUp()
    if (!this.#isDirty && this.#fresh.size === 0) return
    while (this.#isDirty || this.#fresh.size > 0) {
      const storing = this.#isDirty ? [...this.#storing.keys()] : [...this.#fresh]
      const repairs = this.#isDirty ? [...this.#repairs.keys()].toReversed() : [...this.#fresh]
      this.#isDirty = false
      this.#fresh.clear()
      for (const request of storing) this.#advance(request)
      this.#repairSome(repairs)
    }
    this.nextDeadlineMs = this.#dueMs()
  }

  /** Returns the next timeout or retry time at which `plan` must run. */
  #dueMs(): number {
    const { nowMs } = this.#context.eventTime
    let next = Number.POSITIVE_INFINITY
    const consider = (atMs: number): void => {
      if (atMs > nowMs) next = Math.min(next, atMs)
    }
    for (const cares of [this.#storing, this.#repairs])
      for (const care of cares.values()) {
        consider(care.untilMs)
        for (const { againAtMs } of care.failed.values()) consider(againAtMs)
      }
    for (const { request, slowAtMs } of this.#copies.values())
      if (this.#storing.has(request)) consider(slowAtMs)
    if (this.#storing.size > 0) consider(this.#context.recoveringUntilMs)
    return next
  }

  #repairSome(requests: readonly Request[]): void {
    for (const request of requests) {
      const care = this.#repairs.get(request)
      if (care === undefined) continue
      if (this.#copiesOf((copy) => this.#repairs.has(copy.request)) >= REPAIR_COPIES_MAX) return
      const isKept = this.#context.state.requests.get(request.wire.id) === request
      const lacking = isKept && request.state === 'done' ? this.#lacking(request) : []
      if (lacking.length === 0) this.#repairs.delete(request)
      else this.#copy(request, care, lacking)
    }
  }

  #advance(request: Request): void {
    const care = this.#storing.get(request)
    if (care === undefined) return
    if (request.state !== 'active' || hasWorkLeft(request)) {
      this.#storing.delete(request)
      return
    }
    const lacking = this.#lacking(request)
    const isLate = this.#context.eventTime.nowMs >= care.untilMs
    // A copy to a full store must end while the request's leases still protect the other outputs there.
    const mayEvict = (copy: Running): boolean => copy.request === request && this.#isFull(copy.to)
    if (
      lacking.length > 0 &&
      !isLate &&
      (this.#context.hasJustRestarted ||
        this.#isHopeful(lacking, care) ||
        this.#copiesOf(mayEvict) > 0)
    ) {
      this.#copy(request, care, lacking)
      return
    }
    if (lacking.length > 0 && isLate)
      this.#context.notice(
        request,
        `its outputs have too few copies after ${REPLICATION_WAIT_MS_MAX / 1000} s (${care.problem || 'still copying'}); it goes on in the background`,
      )
    this.#close(request, lacking)
  }

  #copiesOf(is: (copy: Running) => boolean): number {
    let count = 0
    for (const copy of this.#copies.values()) if (is(copy)) count += 1
    return count
  }

  #copy(request: Request, care: Care, lacking: readonly Step[]): void {
    const targets = this.#takers()
      .filter(
        (peerId) =>
          (care.failed.get(peerId)?.againAtMs ?? 0) <= this.#context.eventTime.nowMs &&
          this.#copiesOf((copy) => copy.request === request && copy.to === peerId) === 0,
      )
      .map((peerId) => ({
        peerId,
        load: this.#copiesOf((copy) => copy.to === peerId),
        slow: this.#copiesOf((copy) => copy.to === peerId && this.#isSlow(copy)),
      }))
      .toSorted((a, b) => a.slow - b.slow || a.load - b.load)
    for (const { peerId } of targets) {
      if (this.#copies.size >= COPIES_MAX) return
      const own = (copy: Running): boolean => copy.request === request
      if (this.#copiesOf(own) >= COPIES_WITH_SLOW_PER_REQUEST_MAX) return
      if (this.#copiesOf((copy) => own(copy) && !this.#isSlow(copy)) >= COPIES_PER_REQUEST_MAX)
        return
      this.#begin(request, peerId, lacking)
    }
  }

  #isSlow({ slowAtMs }: Running): boolean {
    return this.#context.eventTime.nowMs >= slowAtMs
  }

  /** Copies to store `to` those outputs that are under-replicated even counting the copies in progress. */
  #begin(request: Request, to: string, lacking: readonly Step[]): void {
    const steps = new Map<Step, Step['outputs']>()
    const entries: Entry[] = []
    const from = new Set<string>()
    for (const step of lacking) {
      const coming = this.#copiesOf(
        (copy) => copy.steps.get(step) === step.outputs && !this.#isSlow(copy),
      )
      if (step.stores.has(to) || this.#deps.stores.copiesOf(step) + coming >= COPIES_WANTED)
        continue
      const more = outputEntriesOf(step)
      if (entries.length > 0 && entries.length + more.length > COPY_ENTRIES_MAX) break
      steps.set(step, step.outputs)
      entries.push(...more)
      for (const peerId of this.#holdersOf(step)) from.add(peerId)
    }
    if (steps.size === 0) return
    from.delete(to)
    this.#copyCount += 1
    const id = `c-${this.#copyCount}`
    const copy = { id, entries, from: [...from], to, isAwaited: this.#storing.has(request) }
    const slowAtMs = this.#context.eventTime.nowMs + patienceMs(entries)
    this.#copies.set(id, { ...copy, request, steps, slowAtMs })
    this.#context.ask({ type: 'copy', copy })
  }

  /** Returns the nodes that may have the step's outputs: store nodes with a replica, and known nodes that built it. */
  #holdersOf({ job, builtBy, stores }: Step): Set<string> {
    const { nodes } = this.#context
    const { revoked } = this.#context.state.nodeFacts
    const holders = new Set(stores.keys())
    const maker = job?.attempts.findLast(({ state }) => state === 'done')
    if (maker !== undefined) holders.add(executingNodeOf(maker).peerId)
    for (const { by } of builtBy)
      if (nodes.has(by) || this.#context.recordOf(by) !== undefined) holders.add(by)
    // A revoked node does not come back.
    for (const peerId of holders) if (revoked.has(peerId)) holders.delete(peerId)
    return holders
  }
}

function patienceMs(entries: readonly Entry[]): number {
  const bytes = entries.reduce((sum, entry) => sum + (blobOf(entry)?.size ?? 0), 0)
  const leastMs = entries.some(({ kind }) => kind === 'dir') ? SLOW_DIRECTORY_MS : SLOW_MS
  return leastMs + Math.ceil(bytes / SLOW_BYTES_PER_MS)
}

const blobsOf = (step: Step): BlobRef[] =>
  outputEntriesOf(step).flatMap((entry) => blobOf(entry) ?? [])
