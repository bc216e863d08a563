/**
 * Processes the nodes, jobs and requests that an event marked as changed. Runs before any lease is granted.
 *
 * **Invariant:** afterwards each node's state reflects its report and operator overrides, each waiting job is queued or
 * has a reason not to be, and each request whose steps have all ended is closed, awaits replication or is an open
 * request.
 */
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { AttemptFinisher } from '../work/attempts.ts'
import type { LeaseForwarder } from '../tree/lease-forwarder.ts'
import type { NodeStateUpdater } from '../nodes/node-state-updater.ts'
import type { WaitingJobs } from './waiting.ts'
import type { Drains, ActiveDrain } from '../nodes/drains.ts'
import type { OutputReplication } from './output-replication.ts'
import type { RequestFinisher } from '../work/requests.ts'
import { hasWorkLeft, isAttemptLive, lacksPieces, type Request } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import type { OpenRequests } from '../work/open-requests.ts'
import type { SlotProvisioner } from '../work/slot-provisioner.ts'
import type { StepJobLinker } from '../work/steps.ts'

interface Deps {
  readonly steps: StepJobLinker
  readonly slotSupply: SlotProvisioner
  readonly attempts: AttemptFinisher
  readonly leaseForwarder: LeaseForwarder
  readonly nodeStateUpdater: NodeStateUpdater
  readonly waiting: WaitingJobs
  readonly drains: Drains
  readonly outputReplication: OutputReplication
  readonly requests: RequestFinisher
  readonly openRequests: OpenRequests
}

export class ChangeReconciler {
  readonly #context: SchedulerContext
  readonly #deps: Deps
  #fleetVersion = 0

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  /** Processes the nodes, jobs and requests marked as changed, until none remain. */
  settle(): void {
    const { marks } = this.#context
    const { nodeStateUpdater, leaseForwarder, waiting } = this.#deps
    for (;;) {
      nodeStateUpdater.settle()
      this.#emptyDrained()
      leaseForwarder.settle()
      this.#openRelieved()
      if (this.#fleetVersion !== marks.fleetVersion) {
        this.#fleetVersion = marks.fleetVersion
        waiting.refresh()
      }
      for (let job = marks.jobs.take(); job !== undefined; job = marks.jobs.take())
        waiting.look(job)
      for (
        let request = marks.requests.take();
        request !== undefined;
        request = marks.requests.take()
      )
        this.#end(request)
      this.#deps.slotSupply.settle()
      const { relieved } = this.#context.state
      if (marks.standing.size + marks.jobs.size + marks.requests.size + relieved.size === 0) return
    }
  }

  /** Starts the steps that waited only for optional inputs that have failed. */
  #openRelieved(): void {
    const { relieved } = this.#context.state
    for (const step of relieved) {
      relieved.delete(step)
      if (!endsEarly(step.request)) this.#deps.steps.open(step)
    }
  }

  /** Preempts unstarted attempts on drained nodes, and all attempts once the drain's deadline has passed. */
  #emptyDrained(): void {
    const { marks } = this.#context
    const { drains } = this.#deps
    for (const node of marks.drained) {
      // Wait for the node's first report, which says which attempts have started.
      if (node.connected && node.ackSeq === 0) continue
      marks.drained.delete(node)
      const drain = drains.of(node)
      if (drain !== undefined && node.connected) this.#empty(node, drain)
    }
  }

  #empty(node: NodeEntry, drain: ActiveDrain): void {
    const isOver = drain.endMs <= this.#context.eventTime.nowMs
    const why = drain.reason === '' ? `by ${drain.by}` : `by ${drain.by}: ${drain.reason}`
    const { name } = node.record
    const when = isOver ? ' and its time for that is over' : ' before it began'
    const message = `taken back from ${name}${when}: it is drained ${why}`
    for (const attempt of [...node.attempts])
      if (isAttemptLive(attempt) && (isOver || attempt.state === 'leased'))
        this.#deps.attempts.end(attempt, 'lost', message, undefined, 'drained')
    for (const attempt of node.attempts) this.#deps.slotSupply.recall(attempt)
    this.#deps.leaseForwarder.takeBack(node, isOver, message)
  }

  /** Closes the request if all its steps have ended, or if a failure ends it. */
  #end(request: Request): void {
    const { outputReplication, requests, openRequests } = this.#deps
    if (request.inParts !== undefined) {
      openRequests.look(request)
      this.#deps.slotSupply.lookAtRequest(request)
    }
    if (request.inParts?.isOpen === true) return
    if (request.state !== 'active') {
      outputReplication.repair(request)
      return
    }
    if (lacksPieces(request) || (hasWorkLeft(request) && !endsEarly(request))) return
    if (request.failedCount > 0) requests.close(request, 'failed')
    else if (request.cancelledCount > 0) requests.close(request, stateAfterCancelledJobs(request))
    else outputReplication.settle(request)
  }
}

/** With `--keep-going`, a cancelled job counts as a failed one: clients download nothing of a cancelled request. */
const stateAfterCancelledJobs = ({ wire, inParts }: Request): 'failed' | 'cancelled' =>
  wire.keepGoing && inParts === undefined ? 'failed' : 'cancelled'

/** Only a failure ends a request early: a user who cancelled individual jobs still wants the rest to finish. */
const endsEarly = ({ failedCount, wire, isPartial }: Request): boolean =>
  failedCount > 0 && !wire.keepGoing && !isPartial
