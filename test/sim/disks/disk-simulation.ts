/**
 * A simulated tree whose nodes have small stores. After a phase with faults, each request must end within minutes, unless
 * it is parked: no node matches its job, or a fault has destroyed its sources. A small request must then succeed.
 */
import { setImmediate } from 'node:timers/promises'
import { waitExplanationView } from '../../../src/scheduler/explain/views.ts'
import { isStepUnfinished, type Request, type Step } from '../../../src/scheduler/state/model.ts'
import { DOWNLOAD_SILENCE_MS_MAX } from '../../../src/wire/jobs/download-report.ts'
import { sourceEntriesOf } from '../../../src/wire/jobs/source-entries.ts'
import { Dice } from '../dice.ts'
import { checkEnd, checkRest } from '../tree/tree-invariants.ts'
import { TreeSimulation } from '../tree/tree-simulation.ts'
import { cut, isolate, restart } from '../tree/troubles.ts'
import { isUnmatched, makeDiskPlans, makeSpecs, smallPlan, type DiskPlan } from './disk-workload.ts'
import { OtherUsers } from './other-users.ts'
import { SimDisks, type Holder } from './sim-disks.ts'

/** The phase with new requests, faults, and the writes of other users. */
const ROUGH_MS = 90_000
const ROOT_AWAY_MS = 30_000
/** The time for all requests to end afterwards. Each attempt of a job that does not fit waits a minute for space. */
const PEACE_MS_MAX = 30 * 60_000
const SMALL_MS_MAX = 3 * 60_000
/** Less than the hour after which each hold of a client ends. */
const DOWNLOADS_MS_MAX = 50 * 60_000
/** A dial that hangs, and then the longest backoff. */
const RECONNECT_MS_MAX = 40_000
const QUIET_MS = 20_000
/** A store is full before its quota is reached, and has pins, sources and other users' writes in progress. */
const USABLE_SHARE = 0.5
const EVENTS_MAX = 1_000_000

export interface DiskOptions {
  readonly seed: number
  readonly workerCount: number
  /** The stores ignore this kind of holder, so that an invariant should break. */
  readonly without?: Holder | undefined
  readonly explainsEvery?: number | undefined
  readonly onTrace?: ((line: string) => void) | undefined
}

export class DiskSimulation {
  readonly #sim: TreeSimulation
  readonly #disks: SimDisks
  readonly #others: OtherUsers
  readonly #plans: DiskPlan[]
  /** For each request, the most that it and the other requests have needed at once. */
  readonly #peakBytes = new Map<string, number>()
  #events = 0

  constructor({ seed, workerCount, without, explainsEvery, onTrace }: DiskOptions) {
    const dice = new Dice(-seed)
    const isCalm = dice.chance(0.25)
    const sim = new TreeSimulation({
      seed,
      workerCount,
      shape: 'tree',
      mood: isCalm ? 'none' : 'rough',
      farm: { specs: makeSpecs(dice, workerCount, isCalm), plans: [] },
      explainsEvery,
      disksOf: (world) => new SimDisks(world, without),
      ...(onTrace && { onTrace }),
    })
    const { disks } = sim
    if (disks === undefined) throw new RangeError('the simulation has no disks')
    this.#sim = sim
    this.#disks = disks
    this.#others = new OtherUsers(disks)
    const quotasBytes = disks.small.reduce((sum, one) => sum + disks.diskOf(one).quotaBytes, 0)
    this.#plans = makeDiskPlans(dice, disks.contents, { isCalm, quotasBytes })
  }

  async run() {
    const sim = this.#sim
    using disks = this.#disks
    const { clock } = sim
    const { clients } = disks
    for (const machine of sim.machines) sim.start(machine)
    for (const plan of this.#plans) disks.await(clients.run(plan))
    this.#others.writeUntil(ROUGH_MS)
    this.#planTroubles()
    this.#measure()
    await this.#runUntil(ROUGH_MS)
    sim.makePeace()
    await this.#runUntil(Infinity, () => disks.root.driver.isAlive)
    await this.#settle(PEACE_MS_MAX)
    const parked = this.#plans.filter(({ wire }) => clients.find(wire.id)?.state === 'active')
    if (parked.length > 0) await this.#submitSmall()
    for (const { wire } of parked) disks.await(clients.cancel(wire.id))
    const present = () => sim.machines.filter(({ isGone }) => !isGone)
    await this.#runUntil(clock.nowMs() + RECONNECT_MS_MAX, () =>
      present().every(({ spec, process }) => spec.parents.length === 0 || process?.uplink?.isUp),
    )
    await this.#runUntil(clock.nowMs() + QUIET_MS)
    for (const machine of present())
      checkRest(sim, machine, { isWaiting: false, isHeadless: false })
    const requests = { done: 0, failed: 0, cancelled: 0, parked: parked.length, tooLarge: 0 }
    for (const { state, steps } of disks.root.scheduler.state.requests.values()) {
      if (state !== 'active') requests[state] += 1
      if (steps.values().some(({ failure }) => failure?.code === 'MESH0503')) requests.tooLarge += 1
    }
    return {
      events: this.#events,
      virtualMs: clock.nowMs(),
      ...requests,
      ...disks.counts,
      ...clients.counts,
    }
  }

  /** Lets the promises of the production code settle after each event. */
  async #runUntil(untilMs: number, isOver = (): boolean => false): Promise<void> {
    while (this.#sim.clock.step(untilMs)) {
      this.#events += 1
      this.#sim.check(this.#events < EVENTS_MAX, 'the events have no end')
      await setImmediate()
      if (this.#disks.failure !== undefined) throw this.#disks.failure
      if (this.#events % 20 === 0 && isOver()) return
    }
  }

  /** Runs until each request has ended or is parked, and checks how it has ended. */
  async #settle(limitMs: number): Promise<void> {
    const sim = this.#sim
    const { clients } = this.#disks
    const isSettled = ({ wire }: DiskPlan): boolean => {
      const request = clients.accepted.has(wire.id) ? clients.find(wire.id) : undefined
      return request !== undefined && (request.state !== 'active' || this.#isParked(request))
    }
    await this.#runUntil(sim.clock.nowMs() + limitMs, () => this.#plans.every(isSettled))
    for (const plan of this.#plans) {
      const { id, graph } = plan.wire
      const request = clients.find(id)
      sim.check(
        isSettled(plan),
        () => `${graph.name} has not ended: ${id}: ${request && this.#whyOf(request)}`,
      )
      if (request === undefined || request.state === 'active') continue
      checkEnd(sim, request, {
        isImpossible: plan.isImpossible,
        hasCancelled: clients.cancelled.has(id),
        hasDouble: false,
        isTooLarge: !this.#fits(id),
      })
    }
  }

  #whyOf({ steps }: Request): string {
    const { driver, scheduler } = this.#disks.root
    return [...steps.values().filter(({ phase }) => phase === 'open')]
      .map((step) => waitExplanationView(scheduler, step, driver.moment(), undefined).summary)
      .join('; ')
  }

  /** Submits a small request once only parked ones are left, and no client holds outputs. */
  async #submitSmall(): Promise<void> {
    const { clock, dice } = this.#sim
    const disks = this.#disks
    const { downloads } = disks.root.scheduler
    const isDownloading = () =>
      this.#plans.some(
        ({ wire }) =>
          disks.clients.isDownloading(wire.id) && disks.clients.find(wire.id)?.state !== 'active',
      )
    const isReleased = () => !isDownloading() && downloads.held().next().done === true
    await this.#runUntil(clock.nowMs() + DOWNLOADS_MS_MAX, isReleased)
    this.#sim.check(isReleased(), 'a client that is gone holds outputs')
    const plan = smallPlan(dice, disks.contents, clock.nowMs())
    const request = () => disks.clients.find(plan.wire.id)
    disks.await(disks.clients.run(plan))
    await this.#runUntil(
      clock.nowMs() + SMALL_MS_MAX,
      () => (request()?.state ?? 'active') !== 'active',
    )
    const small = request()
    this.#sim.check(
      small?.state === 'done',
      () =>
        `a parked request blocks a small one, which is ${small?.state}: ${small && this.#whyOf(small)}`,
    )
  }

  /** Whether each job that the request could run next waits for a reason other than space. */
  #isParked({ steps }: Request): boolean {
    const isStuck = ({ derivation }: Step): boolean =>
      isUnmatched(derivation) ||
      sourceEntriesOf(derivation).some(({ digest }) => this.#disks.holdersOf(digest).length === 0)
    const open = [...steps.values()].filter(({ phase }) => phase === 'open')
    return open.length > 0 && open.every(isStuck)
  }

  /** Notes each second how much space the requests could need. A parked one needs none. */
  #measure(): void {
    const { clients, contents } = this.#disks
    const needing = this.#plans.filter(({ wire, atMs }) => {
      const request = clients.find(wire.id)
      if (request === undefined) return atMs <= this.#sim.clock.nowMs() + 1_000
      if (request.state === 'active') return !this.#isParked(request)
      const sinceMs = this.#sim.clock.wallMs() - (request.endedAtWall ?? 0)
      return clients.isDownloading(wire.id) || (wire.takesCopy && sinceMs < DOWNLOAD_SILENCE_MS_MAX)
    })
    const names = needing.flatMap(({ wire }) => wire.graph.derivations.map(({ name }) => name))
    const bytes = names.reduce((sum, name) => sum + contents.sizeOf(name), 0)
    for (const { wire } of this.#plans)
      if (clients.find(wire.id)?.steps.values().some(isStepUnfinished) !== false)
        this.#peakBytes.set(wire.id, Math.max(bytes, this.#peakBytes.get(wire.id) ?? 0))
    this.#sim.clock.setTimer(1_000, () => this.#measure())
  }

  /** Whether each store had room for all outputs of the request, and of the requests beside it. */
  #fits(id: string): boolean {
    const disks = this.#disks
    const quotaBytes = Math.min(...disks.small.map((one) => disks.diskOf(one).quotaBytes))
    return (this.#peakBytes.get(id) ?? 0) <= quotaBytes * USABLE_SHARE
  }

  // ---- fault injection

  #planTroubles(): void {
    const sim = this.#sim
    const { clock, dice, isRough } = sim
    for (const gone of sim.machines.filter(({ name }) => name === 'gone'))
      clock.setTimer(dice.between(3_000, isRough ? 60_000 : 5_000), () =>
        this.#disks.loseForGood(gone),
      )
    if (!isRough) return
    if (dice.chance(0.5)) clock.setTimer(dice.between(10_000, 55_000), () => this.#loseRoot())
    this.#troubleSoon(dice.pick([2_000, 6_000, 30_000]))
  }

  /** Kills the root. While it is away, some stores restart, and other users fill all of them. */
  #loseRoot(): void {
    const sim = this.#sim
    restart(sim, sim.machineOf('root'), ROOT_AWAY_MS)
    for (const machine of this.#disks.small) {
      if (sim.dice.chance(0.5)) restart(sim, machine, sim.dice.between(100, 3_000))
      sim.clock.setTimer(4_000, () => this.#disks.await(this.#others.fill(machine)))
    }
  }

  #troubleSoon(meanMs: number): void {
    const sim = this.#sim
    const { clock, dice, network } = sim
    clock.setTimer(dice.between(1, 2 * meanMs), () => {
      if (!sim.isRough) return
      const machine = dice.pick(sim.machines)
      dice.pick([
        () => restart(sim, machine, dice.between(100, 25_000)),
        () => restart(sim, machine, dice.between(100, 3_000)),
        () => restart(sim, sim.machineOf('root'), dice.between(100, 12_000)),
        () => network.breakOne(),
        () => cut(sim, machine, dice.pick(sim.machines), dice.between(500, 45_000), true),
        () => isolate(sim, dice.between(1_000, 40_000)),
        () => {
          const victim = dice.pick(this.#disks.small)
          restart(sim, victim, dice.between(100, 25_000))
          this.#disks.wipe(victim)
        },
      ])()
      this.#troubleSoon(meanMs)
    })
  }
}
