/** One process run of a simulated daemon: scheduler, journal, children, local worker and uplink. */
import type { Digest } from '../../../src/wire/core/digest.ts'
import { blobOf } from '../../../src/wire/core/tree.ts'
import type { Effect } from '../../../src/scheduler/state/events.ts'
import { HEARTBEAT_MS } from '../../../src/wire/work/work-messages.ts'
import { SimPathAuthority } from '../nix/sim-path-authority.ts'
import { Driver, type Outward } from './driver.ts'
import type { Machine } from './machine.ts'
import type { Answer, Question } from './messages.ts'
import type { LinkEnd } from './network.ts'
import { SimChildren } from './sim-children.ts'
import { SimRequests } from './sim-requests.ts'
import { SimUplink } from './sim-uplink.ts'
import type { TreeSimulation } from './tree-simulation.ts'

/** As in `src/node/coordinator/tree-coordinator.ts`. */
const RESULTS_MS = 3_000
const SLOT_REPORT_MS = 15_000
const HOPS_MAX = 16

export class TreeProcess {
  readonly driver: Driver
  readonly children: SimChildren
  readonly uplink: SimUplink | undefined
  readonly requests: SimRequests
  readonly pathAuthority: SimPathAuthority
  readonly boot: string
  /** Whether the node accepts connections from children. */
  isReady = false
  readonly #world: TreeSimulation
  readonly #machine: Machine

  constructor(world: TreeSimulation, machine: Machine) {
    this.#world = world
    this.#machine = machine
    this.boot = machine.nextBoot()
    this.driver = new Driver(world, machine, (effect) => this.#carryOut(effect))
    this.uplink =
      machine.spec.parents.length === 0
        ? undefined
        : new SimUplink(world, machine, this.driver, { onWay: () => this.requests.onWay() })
    this.requests = new SimRequests(world, machine, this.driver, this.uplink)
    this.pathAuthority = new SimPathAuthority(world, this)
    this.children = new SimChildren(world, machine, this.driver, {
      onBelow: () => this.uplink?.belowChanged(),
      onCall: (call, answer) => this.serve(call, answer),
    })
  }

  start(): void {
    this.driver.start()
    // Start only after the new epoch is on disk.
    this.driver.whenSynced(() => {
      this.children.startOwn(this.boot)
      this.isReady = true
      this.uplink?.dial()
      this.#world.clock.setTimer(this.#world.dice.between(1, HEARTBEAT_MS), () => this.#beat())
    })
  }

  kill(): void {
    this.driver.crash()
    this.children.builder?.kill()
  }

  accept(end: LinkEnd): void {
    this.children.attach(end)
  }

  #beat(): void {
    if (!this.driver.isAlive) return
    this.children.beat()
    this.uplink?.beat()
    this.requests.beat()
    this.#world.clock.setTimer(HEARTBEAT_MS, () => this.#beat())
  }

  /** Answers a call of a child or of the own worker, or passes it on. */
  serve(call: Question, answer: (answer: Answer) => void): void {
    switch (call.method) {
      case 'submit':
        this.requests.handOver(call.request, call.hops, answer)
        return
      case 'cancel':
        this.requests.cancel(call, answer)
        return
      case 'slots': {
        const { peerId, jobs } = call
        if (this.uplink !== undefined) this.uplink.call(call, SLOT_REPORT_MS, answer)
        else
          this.driver.applyDurably({ type: 'slot-report', peerId, jobs }, () =>
            answer({ ok: true, results: [] }),
          )
        return
      }
      case 'results': {
        const results = this.#machine.disk.resultsOf(call.key)
        if (results.length > 0 || this.uplink === undefined || call.hops >= HOPS_MAX)
          answer({ ok: true, results })
        else this.uplink.call({ ...call, hops: call.hops + 1 }, RESULTS_MS, answer)
        return
      }
    }
  }

  // ---- effects

  #carryOut(effect: Outward): void {
    const { disks } = this.#world
    switch (effect.type) {
      case 'desired':
        this.children.tell(effect.peerId)
        return
      case 'uplink':
        this.uplink?.request()
        return
      case 'lookup':
        this.#lookUp(effect.job, effect.key)
        return
      case 'agree':
        this.pathAuthority.ask(effect.question)
        return
      case 'copy':
        if (disks === undefined) this.#copy(effect)
        else disks.root.effects.copy(effect.copy)
        return
      case 'check':
        if (disks === undefined) this.#check(effect)
        else disks.root.effects.check(effect.attempt, effect.asks)
        return
    }
  }

  #lookUp(job: string, key: Digest): void {
    this.#world.clock.setTimer(this.#world.dice.between(0, 10), () => {
      const own = this.#machine.disk.resultsOf(key)
      if (own.length > 0 || this.uplink === undefined) {
        this.#lookedUp(job, key, { ok: true, results: own })
        return
      }
      this.uplink.call({ method: 'results', key, hops: 0 }, RESULTS_MS, (answer) =>
        this.#lookedUp(job, key, answer),
      )
    })
  }

  #lookedUp(job: string, key: Digest, answer: Answer): void {
    if (!this.driver.isAlive) return
    const results = (answer.ok ? answer.results : []).flatMap((signed) => {
      const result = this.#world.resultOf(signed)
      if (result?.jobKey !== key) return []
      this.#machine.disk.keep(result, signed)
      this.driver.provides(result)
      return [result]
    })
    this.driver.apply({ type: 'looked-up', job, results })
  }

  /** Simulates a copy. Some copies take longer than a request waits for replicas. */
  #copy({ copy: { id, entries, to } }: Extract<Effect, { type: 'copy' }>): void {
    const { clock, dice } = this.#world
    const tookMs = dice.chance(0.05) ? dice.between(5_000, 90_000) : dice.between(5, 2_000)
    clock.setTimer(tookMs, () => {
      const { blobs } = this.#world
      const digests = entries.flatMap((entry) => blobOf(entry)?.digest ?? [])
      const ok = blobs?.copy(digests, to) ?? this.#world.machineBy(to)?.process !== undefined
      for (const digest of ok ? digests : []) this.driver.addProvider(digest, to)
      const lost = new Set(digests.filter((digest) => blobs?.places.isLost(digest) === true))
      this.driver.apply({ type: 'copied', copy: id, ok, message: ok ? '' : 'it is away', lost })
    })
  }

  /** Simulates a query of the expected holders. Where no blob is ever lost, each confirms it. */
  #check({ attempt, asks }: Extract<Effect, { type: 'check' }>): void {
    this.#world.clock.setTimer(this.#world.dice.between(5, 3_000), () => {
      const held = new Map<Digest, readonly string[]>()
      for (const { entry, peers } of asks) {
        if (entry.kind === 'symlink') continue
        const holders = this.#world.blobs?.confirm(entry.digest, peers) ?? peers
        if (holders.length > 0) held.set(entry.digest, holders)
      }
      const answered = new Set(asks.flatMap(({ peers }) => peers))
      this.driver.apply({ type: 'checked', attempt, held, answered })
    })
  }
}
