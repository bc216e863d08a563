/** A client of the simulated tree, which submits one request at its entry node until that is accepted. */
import type { RequestWire } from '../../../src/wire/work/journal-records.ts'
import { partsOf, type Plan } from '../workload.ts'
import type { Machine } from './machine.ts'
import type { TreeSimulation } from './tree-simulation.ts'

export class Client {
  readonly plan: Plan
  readonly entry: Machine
  hasCancelled = false
  readonly #sim: TreeSimulation
  readonly #parts: readonly RequestWire[]
  /** The request or those of its parts that have not been accepted yet, in order. */
  #unsent: RequestWire[]

  constructor(sim: TreeSimulation, plan: Plan, entry: Machine, isInParts: boolean) {
    this.#sim = sim
    this.plan = plan
    this.entry = entry
    this.#parts = isInParts ? partsOf(plan.wire) : [plan.wire]
    this.#unsent = [...this.#parts]
  }

  get isAccepted(): boolean {
    return this.#unsent.length === 0
  }

  submit(wire = this.#unsent[0] ?? this.#parts[0]): void {
    const { dice, clock } = this.#sim
    const { cancelAtMs } = this.plan
    if (wire === undefined) return
    clock.setTimer(dice.between(1, 20), () => {
      const { process } = this.entry
      process?.requests.submit(wire, () => {
        clock.setTimer(dice.between(1, 20), () => {
          // A response in flight is lost if the node crashes.
          if (this.entry.process === process && this.#unsent[0] === wire) this.#onAccepted()
        })
      })
    })
    if (cancelAtMs !== undefined && !this.hasCancelled) {
      this.hasCancelled = true
      clock.setTimer(Math.max(0, cancelAtMs - clock.nowMs()), () => this.cancel())
    }
    clock.setTimer(dice.between(1_000, 5_000), () => {
      if (this.#unsent[0] === wire || dice.chance(0.1)) this.submit(wire)
    })
  }

  #onAccepted(): void {
    const { dice, clock } = this.#sim
    const isPart = this.#unsent.shift()?.partOf !== undefined
    if (!this.isAccepted) clock.setTimer(dice.between(1, 2_000), () => this.submit())
    else if (isPart) this.#reportUntilClosed()
  }

  /** The last report is sent when all jobs have ended. */
  #reportUntilClosed(): void {
    const { id } = this.plan.wire
    const driver = this.entry.process?.driver
    const request = driver?.scheduler.state.requests.get(id)
    // The close may still be lost in a crash, and the request then closes by itself.
    if (request?.inParts?.isOpen === false) return
    driver?.apply({ type: 'report', request: id, isLast: request?.unsettledCount === 0 })
    this.#sim.clock.setTimer(3_000, () => this.#reportUntilClosed())
  }

  /** Submits the request again, after a disk that had it was lost. */
  startOver(): void {
    this.#unsent = [...this.#parts]
    this.#sim.clock.setTimer(this.#sim.dice.between(1_000, 5_000), () => this.submit())
  }

  /** Repeats the cancellation until the request has ended. */
  cancel(): void {
    this.hasCancelled = true
    if (this.isAccepted && this.#sim.isEnded(this)) return
    const call = { method: 'cancel', request: this.plan.wire.id, by: 'user', hops: 0 } as const
    this.entry.process?.requests.cancel(call, () => undefined)
    this.#sim.clock.setTimer(2_000, () => this.cancel())
  }
}
