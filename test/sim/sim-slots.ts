/** Direct jobs in a simulation: the slots of a worker, and the client that sends jobs to them. */
import { DirectJobUpdates } from '../../src/node/coordinator/driver/direct-job-updates.ts'
import type { ReportedDirectJob } from '../../src/scheduler/state/events.ts'
import type { Attempt } from '../../src/scheduler/state/model.ts'
import type { Derivation } from '../../src/wire/jobs/derivation.ts'
import type { SlotPool } from '../../src/wire/jobs/direct.ts'
import type { RequestWire } from '../../src/wire/work/journal-records.ts'
import { bazelAction, sessionId, slotJob } from '../scheduler/direct-world.ts'
import { requestWire } from '../scheduler/samples.ts'
import type { Dice } from './dice.ts'
import type { SimOwner } from './sim-owner.ts'
import type { SimLease, SimWorker } from './sim-worker.ts'
import type { Simulation } from './simulation.ts'
import type { Plan } from './workload.ts'

/** Builds of two users, which have some actions in common. */
export function directPlans(dice: Dice): Plan[] {
  return ['ann', 'bob', 'ann'].map((user, at) => {
    const first = dice.between(0, 20)
    const jobs = Array.from({ length: 20 }, (_, n) => bazelAction(`action${first + n}`))
    const name = `build ${at}`
    const wire = { ...requestWire(name, jobs, { user }), session: sessionId(name) }
    return { wire, atMs: dice.between(6_000, 30_000), cancelAtMs: undefined, isImpossible: false }
  })
}

export class SimSlot {
  /** The running job and unacknowledged finished jobs, by name. */
  readonly jobs = new Map<string, ReportedDirectJob>()
  readonly #sim: Simulation
  readonly #worker: SimWorker
  readonly #lease: SimLease
  #idleUntilMs: number

  constructor(sim: Simulation, worker: SimWorker, lease: SimLease) {
    this.#sim = sim
    this.#worker = worker
    this.#lease = lease
    this.#idleUntilMs = sim.clock.nowMs() + 5_000
  }

  get #isOpen(): boolean {
    const run = this.#worker.running.get(this.#lease.attempt)
    return (
      run !== undefined &&
      run.limits.isRecalled !== true &&
      this.#sim.clock.nowMs() < this.#idleUntilMs
    )
  }

  get isOver(): boolean {
    return !this.#isOpen && this.jobs.size === 0
  }

  /** Starts a job. Returns false if the slot is closed or busy. */
  start(slot: Attempt, job: Derivation): boolean {
    if (!this.#isOpen || this.#idleUntilMs === Infinity) return false
    const { clock, dice } = this.#sim
    this.#idleUntilMs = Infinity
    this.jobs.set(job.name, slotJob(slot, job, 'running'))
    clock.setTimer(dice.between(20, 4_000), () => {
      const built = slotJob(slot, job, 'built')
      if (!this.#worker.running.has(slot.id) || built.result === undefined) return
      const result = { ...built.result, endedAtWallMs: clock.wallMs() }
      const { attempt, jobKey, action: actionDigest } = result
      this.#sim.onBuilt({ ...this.#lease, attempt, jobKey, actionDigest }, result, this.#worker)
      this.jobs.set(job.name, { ...built, result })
      this.#idleUntilMs = clock.nowMs() + 1_500
    })
    return true
  }

  report(): void {
    const { connection, peerId } = this.#worker
    const { owner } = this.#sim
    const isLast = this.#worker.running.get(this.#lease.attempt)?.limits.isRecalled
    const jobs = Array.from(this.jobs.values(), (job) => (job.running ? { ...job, isLast } : job))
    if (jobs.length === 0) return
    const forget = (): void => {
      for (const { name, finished } of jobs) if (finished !== undefined) this.jobs.delete(name)
    }
    connection?.send('up', () =>
      owner?.applyDurably({ type: 'slot-report', peerId, jobs }, () =>
        connection.send('down', forget),
      ),
    )
  }
}

export class SimSession {
  readonly #sim: Simulation
  readonly #wire: RequestWire
  readonly #cleared = new Set<string>()
  readonly #sent = new Set<string>()
  readonly #returned = new Set<string>()
  readonly #slots = new Map<string, Attempt>()
  #pools: readonly SlotPool[] = []

  constructor(sim: Simulation, wire: RequestWire) {
    this.#sim = sim
    this.#wire = wire
  }

  /** Runs the client loop. The client acts on its last update even while the root is down. */
  run(): void {
    const { owner, clock, dice } = this.#sim
    for (const job of this.#wire.graph.derivations)
      if (this.#cleared.has(job.name) && !this.#sent.has(job.name)) this.#send(job)
    if (owner === undefined || this.#exchange(owner))
      clock.setTimer(dice.between(20, 600), () => this.run())
  }

  #send(job: Derivation): void {
    for (const { peerId, slots } of this.#pools)
      for (const id of slots) {
        const slot = this.#slots.get(id)
        if (
          slot === undefined ||
          this.#sim.workerOf(peerId).running.get(id)?.slot?.start(slot, job) !== true
        )
          continue
        this.#sent.add(job.name)
        // The connection to the worker breaks.
        if (this.#sim.dice.chance(0.15)) this.#returned.add(job.name)
        return
      }
  }

  /** Exchanges state with the coordinator. Returns false once the request has closed. */
  #exchange(owner: SimOwner): boolean {
    const { id, session = '' } = this.#wire
    const { requests, attempts } = owner.scheduler.state
    const request = requests.get(id)
    if (request === undefined) return true
    for (const name of this.#returned)
      owner.applyDurably({ type: 'returned', request: id, session, names: [name] }, () =>
        this.#returned.delete(name),
      )
    const [update] = new DirectJobUpdates(owner.scheduler, request).take(this.#sim.clock.nowMs())
    for (const name of update?.cleared ?? []) this.#cleared.add(name)
    for (const name of update?.withheld ?? []) this.#cleared.delete(name)
    for (const { derivation } of request.steps
      .values()
      .filter(({ ending }) => ending !== undefined))
      this.#cleared.delete(derivation.name)
    this.#pools = update?.pools ?? []
    for (const slot of this.#pools.flatMap(({ slots }) =>
      slots.flatMap((one) => attempts.get(one) ?? []),
    ))
      this.#slots.set(slot.id, slot)
    return request.inParts?.isOpen === true
  }
}

/** Checks that an action started in a live slot is not also granted under its own lease. */
export function checkRunsOnce(sim: Simulation, { scheduler: { state } }: SimOwner): void {
  for (const [peerId, leases] of state.leases)
    for (const { id } of leases)
      for (const { name, jobKey } of sim.workerOf(peerId).running.get(id)?.slot?.jobs.values() ??
        [])
        for (const { attempts } of state.openJobs.get(jobKey) ?? [])
          sim.check(
            attempts.length === 0 || attempts[0]?.inSlot === id,
            `${name} was started in the slot ${id}, and granted again`,
          )
}
