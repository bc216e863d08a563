/** Direct jobs in a simulation: the slots of a worker, and the client that sends jobs to them. */
import { DirectJobUpdates } from '../../../src/node/coordinator/driver/direct-job-updates.ts'
import type { ReportedDirectJob } from '../../../src/scheduler/state/events.ts'
import type { Scheduler } from '../../../src/scheduler/scheduler.ts'
import { executingNodeOf, type Attempt } from '../../../src/scheduler/state/model.ts'
import type { Derivation } from '../../../src/wire/jobs/derivation.ts'
import type { SlotPool } from '../../../src/wire/jobs/direct.ts'
import type { RequestWire } from '../../../src/wire/work/journal-records.ts'
import { bazelAction, sessionId, slotJob } from '../../scheduler/direct-world.ts'
import { fileEntry, requestWire } from '../../scheduler/samples.ts'
import type { Dice } from '../dice.ts'
import type { Machine } from './machine.ts'
import type { Run } from './sim-builder.ts'
import type { Driver } from './driver.ts'
import type { TreeSimulation } from './tree-simulation.ts'
import type { TreeWorld } from './world.ts'
import type { Plan } from '../workload.ts'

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
  readonly #sim: TreeWorld
  readonly #machine: Machine
  readonly #run: Run
  #idleUntilMs: number

  constructor(sim: TreeWorld, machine: Machine, run: Run) {
    this.#sim = sim
    this.#machine = machine
    this.#run = run
    this.#idleUntilMs = sim.clock.nowMs() + 5_000
  }

  get #isOpen(): boolean {
    const { held, limits } = this.#run
    return (
      !held.disposed && limits.isRecalled !== true && this.#sim.clock.nowMs() < this.#idleUntilMs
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
      if (this.#run.held.disposed || !built.result || !built.finished) return
      // The outputs are those of the same action under its own lease.
      const outputs = { out: fileEntry(`out ${built.action}`) }
      const result = { ...built.result, outputs, endedAtWallMs: clock.wallMs() }
      const outcome = { kind: 'built', result: this.#sim.sign(result) } as const
      const { attempt, jobKey } = result
      this.#sim.onBuilt(this.#machine, { ...this.#run.lease, attempt, jobKey }, result)
      this.jobs.set(job.name, {
        ...built,
        result,
        finished: { ...built.finished, outcome, usage: null },
      })
      this.#idleUntilMs = clock.nowMs() + 1_500
    })
    return true
  }

  report(): void {
    const { process, peerId } = this.#machine
    const isLast = this.#run.limits.isRecalled
    const jobs = Array.from(this.jobs.values(), (job) => (job.running ? { ...job, isLast } : job))
    if (jobs.length === 0) return
    process?.serve({ method: 'slots', peerId, jobs }, ({ ok }) => {
      for (const { name, finished } of ok ? jobs : [])
        if (finished !== undefined) this.jobs.delete(name)
    })
  }
}

export class SimSession {
  readonly #sim: TreeSimulation
  readonly #wire: RequestWire
  readonly #cleared = new Set<string>()
  readonly #sent = new Set<string>()
  readonly #returned = new Set<string>()
  readonly #slots = new Map<string, Attempt>()
  #pools: readonly SlotPool[] = []

  constructor(sim: TreeSimulation, wire: RequestWire) {
    this.#sim = sim
    this.#wire = wire
  }

  /** Runs the client loop. The client acts on its last update even while the root is down. */
  run(): void {
    const { root, clock, dice } = this.#sim
    for (const job of this.#wire.graph.derivations)
      if (this.#cleared.has(job.name) && !this.#sent.has(job.name)) this.#send(job)
    if (root === undefined || this.#exchange(root.driver))
      clock.setTimer(dice.between(20, 600), () => this.run())
  }

  #send(job: Derivation): void {
    for (const { peerId, slots } of this.#pools)
      for (const id of slots) {
        const slot = this.#slots.get(id)
        if (slot === undefined || slotAt(this.#sim, peerId, id)?.start(slot, job) !== true) continue
        this.#sent.add(job.name)
        // The connection to the worker breaks.
        if (this.#sim.dice.chance(0.15)) this.#returned.add(job.name)
        return
      }
  }

  /** Exchanges state with the coordinator. Returns false once the request has closed. */
  #exchange(root: Driver): boolean {
    const { id, session = '' } = this.#wire
    const { requests, attempts } = root.scheduler.state
    const request = requests.get(id)
    if (request === undefined) return true
    for (const name of this.#returned)
      root.applyDurably({ type: 'returned', request: id, session, names: [name] }, () =>
        this.#returned.delete(name),
      )
    const [update] = new DirectJobUpdates(root.scheduler, request).take(this.#sim.clock.nowMs())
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

const slotAt = (sim: TreeWorld, peerId: string, id: string): SimSlot | undefined =>
  sim.machineBy(peerId)?.process?.children.builder?.running.get(id)?.slot

/** Checks that an action started in a live slot is not also granted under its own lease. */
export function checkRunsOnce(sim: TreeWorld, { state }: Scheduler): void {
  for (const leases of state.leases.values())
    for (const lease of leases) {
      const { id } = lease
      const slot = slotAt(sim, executingNodeOf(lease).peerId, id)
      for (const { name, jobKey } of slot?.jobs.values() ?? [])
        for (const { attempts } of state.openJobs.get(jobKey) ?? [])
          sim.check(
            attempts.length === 0 || attempts[0]?.inSlot === id,
            () => `${name} was started in the slot ${id}, and granted again`,
          )
    }
}
