/**
 * Connects the local worker to this node's scheduler with the protocol that children use: `sync` messages report the
 * current state, and `desired` messages the wanted state. A node without a worker reports only its presence.
 */
import type { Logger } from 'pino'
import { deadline, sleep, type Clock } from '../../base/clock.ts'
import { CoalescedTask } from '../../io/async/coalesced-task.ts'
import type { DesiredStateMessage, Lease, SyncMessage } from '../../wire/work/work-messages.ts'
import type { AttemptRecord } from '../../worker/attempt/attempt-records.ts'
import { MachineFactsSender } from './machine-facts-sender.ts'
import type { NodeWorker } from './node-worker.ts'
import type { StoreSpaceMonitor } from './store-space-monitor.ts'

/** How long a graceful stop waits for the scheduler to acknowledge outcomes. */
const HAND_IN_MS = 3_000
const HAND_IN_STEP_MS = 20

const NO_WORKER = {
  environments: [],
  capacity: { cpus: 0, memoryBytes: 0, diskBytes: 0 },
  running: [],
  finished: [],
}

export interface LocalWorkerLinkDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly worker: NodeWorker | undefined
  readonly spaceMonitor: StoreSpaceMonitor
}

export class LocalWorkerLink {
  readonly #deps: LocalWorkerLinkDeps
  readonly #facts = new MachineFactsSender()
  /** Sends at most one sync per event loop turn; undefined until `connect` is called. */
  #telling: CoalescedTask | undefined
  #seq = 0
  #ackSeq = 0

  constructor(deps: LocalWorkerLinkDeps) {
    this.#deps = deps
    deps.worker?.follow(() => this.changed())
    deps.spaceMonitor.follow(() => this.changed())
  }

  /** Connects to the scheduler. `send` is called in the event loop turn after each change. */
  connect(send: (message: SyncMessage) => void): void {
    this.#telling = new CoalescedTask(() => send(this.#make()))
    this.changed()
  }

  /** Sends a sync; also called at each heartbeat, to make up for lost messages. */
  changed(): void {
    this.#telling?.ask()
  }

  /** Flushes any pending sync immediately. */
  catchUp(): void {
    this.#deps.worker?.builds.tellNow()
    this.#telling?.hurry()
  }

  #make(): SyncMessage {
    this.#seq += 1
    const { worker } = this.#deps
    const room = this.#deps.spaceMonitor.now
    const isFull = room.state === 'full'
    const facts = this.#facts.next(worker?.facts, this.#seq)
    return {
      type: 'sync',
      seq: this.#seq,
      ackSeq: this.#ackSeq,
      state: isFull ? 'full' : worker?.isDraining === true ? 'draining' : 'ready',
      note: isFull ? room.note : (worker?.note ?? ''),
      ...(worker?.report ?? NO_WORKER),
      ...(facts === undefined ? {} : { facts }),
    }
  }

  take(message: DesiredStateMessage): void {
    this.#facts.heard(message.ackSeq)
    if (message.seq <= this.#ackSeq) return
    this.#deps.worker?.take(message)
    this.#ackSeq = message.seq
  }

  keptAttempts(): Iterable<AttemptRecord> {
    return this.#deps.worker?.builds.records?.all() ?? []
  }

  /** Informs the worker of leases that are queued for its CPUs. */
  expect(leases: readonly Lease[]): void {
    this.#deps.worker?.builds.expect(leases)
  }

  /** Takes no new leases, and resolves when running builds have ended and their outcomes are acknowledged. */
  async drain(): Promise<void> {
    await this.#deps.worker?.drain()
    await this.#handIn()
  }

  /** Resolves when the outcomes of all builds that have ended here are acknowledged, or `signal` ends. */
  async untilTaken(signal: AbortSignal): Promise<void> {
    const { clock, worker } = this.#deps
    if (worker === undefined || this.#telling === undefined) return
    while (worker.builds.finished.length > 0 && !signal.aborted) await sleep(clock, HAND_IN_STEP_MS)
  }

  /** Stops running builds, and resolves when the scheduler knows, which grants their jobs to other nodes at once. */
  async handBack(): Promise<void> {
    await this.#deps.worker?.stop()
    await this.#handIn()
  }

  async #handIn(): Promise<void> {
    const late = (): Error => new Error('outcomes were not taken in time')
    using limit = deadline(this.#deps.clock, HAND_IN_MS, late)
    await this.untilTaken(limit.signal)
    if (limit.signal.aborted) this.#deps.log.warn('results were not acknowledged yet')
  }
}
