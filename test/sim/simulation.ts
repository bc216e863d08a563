/**
 * A deterministic simulation of clients, one coordinator, workers and their network. After a phase with injected faults
 * and a fault-free phase, every accepted request must have ended and no state may leak.
 */
import { createHash } from 'node:crypto'
import type { z } from 'zod'
import { decodeObject, encodeObject } from '../../src/wire/codec/cbor.ts'
import type { Digest } from '../../src/wire/core/digest.ts'
import type { Userland } from '../../src/wire/jobs/environment.ts'
import type { ActionResult } from '../../src/wire/jobs/result.ts'
import { blobOf } from '../../src/wire/core/tree.ts'
import type { Request, Step } from '../../src/scheduler/state/model.ts'
import { sha } from '../scheduler/samples.ts'
import { Dice } from './dice.ts'
import {
  checkHistory,
  checkReplay,
  checkSecrets,
  checkTally,
  checkUserlands,
  wantedBlobs,
  isQuiet,
} from './invariants.ts'
import { SimLiar } from './sim-liar.ts'
import { SimNixPaths } from './sim-nix-paths.ts'
import { Places } from './places.ts'
import { SimClock } from './sim-clock.ts'
import { Disk, SimOwner, type Revocation } from './sim-owner.ts'
import { behaviourOf, SimWorker, SLOW_MS, type Machine, type SimLease } from './sim-worker.ts'
import {
  makeEqualMachines,
  makeMachines,
  makePlans,
  partsOf,
  otherEnvironment,
  type Plan,
} from './workload.ts'
import type { RequestWire } from '../../src/wire/work/journal-records.ts'
import { directPlans, SimSession } from './sim-slots.ts'
import { graphOf } from '../../src/scheduler/state/make-request.ts'

/** Duration of the phase with new requests and injected faults. */
const ROUGH_MS = 60_000
/** Time allowed for all requests to end after faults stop. */
const PEACE_MS_MAX = 600_000
/** Time allowed for cleanup after all requests have ended. */
const QUIET_MS = 40_000
/** Time allowed for repairing replicas, including slow copies. */
const REPAIR_MS_MAX = 200_000
const EVENTS_MAX = 1_000_000

export interface SimOptions {
  readonly seed: number
  readonly nodeCount: number
  /** Whether journal records and messages are serialized and parsed, which is slow. */
  readonly isEncoded?: boolean
  /** Called with every line of the trace. */
  readonly onTrace?: (line: string) => void
  /** Whether many derivations are verified on several nodes. All machines are then identical. */
  readonly isCompared?: boolean
  /** Whether many requests use no-wait or a wait limit of a few seconds. */
  readonly isHasty?: boolean
  /** Half of the requests are submitted in parts. */
  readonly isInParts?: boolean
  /** Further builds send their jobs to slots. */
  readonly isDirect?: boolean
  /** The derivations are builds of Nix, and a client lies about store paths. */
  readonly isNix?: boolean
}

export interface SimReport {
  readonly traceHash: string
  readonly events: number
  readonly virtualMs: number
  readonly requests: { done: number; failed: number; cancelled: number }
  readonly facts: number
  readonly directJobs: number
  readonly crashes: number
  /** Number of completed copies. `unreached` counts inputs that existed but could not reach a node. */
  readonly copies: number
  readonly unreached: number
  /** Number of closures in which an object was replaced by the mesh's. */
  readonly replacedClosures: number
  /** How often the liar did each thing. */
  readonly deeds: SimLiar['deeds']
}

/** An invariant does not hold; the message names the seed. */
export class BrokenInvariant extends Error {}

interface Client {
  readonly plan: Plan
  /** The request or its parts that have not been accepted yet, in order. */
  readonly unsent: RequestWire[]
  isAccepted: boolean
  hasCancelled: boolean
}

export class Simulation {
  readonly clock = new SimClock()
  readonly dice: Dice
  readonly #options: SimOptions
  readonly #trace = createHash('sha256')
  readonly #disk = new Disk(this)
  readonly #machines: readonly Machine[]
  readonly #workers: readonly SimWorker[]
  readonly #clients: readonly Client[]
  readonly #epochs = new Map<number, SimOwner | undefined>()
  readonly places = new Places()
  readonly storePaths = new SimNixPaths(this)
  readonly #liar = new SimLiar(this)
  readonly #made: Digest[] = []
  /** The system and userland that each action was built with. */
  readonly userlands = new Map<
    Digest,
    { readonly system: string; readonly userland: Userland | null }
  >()
  readonly #builds = new Map<string, readonly string[]>()
  readonly isCompared: boolean
  readonly isNix: boolean
  readonly isEventful: boolean
  /** Whether faults are currently being injected. */
  isRough: boolean
  owner: SimOwner | undefined
  /** Revocations that the coordinator receives at each start. */
  readonly revocations: Revocation[] = []
  copies = 0
  unreached = 0
  #crashes = 0
  #events = 0

  constructor(options: SimOptions) {
    this.#options = options
    this.dice = new Dice(options.seed)
    const { dice } = this
    this.isEventful = dice.chance(0.8)
    this.isRough = this.isEventful
    this.isNix = options.isNix === true
    this.isCompared = options.isCompared === true
    this.#machines = this.isCompared
      ? makeEqualMachines(dice, options.nodeCount)
      : makeMachines(dice, options.nodeCount, !this.isEventful)
    this.#workers = this.#machines.map((machine) => new SimWorker(this, machine))
    const requestCount = dice.chance(0.2) ? dice.between(15, 25) : dice.between(2, 7)
    const plans = makePlans(dice, {
      requestCount,
      fromMs: 6_000,
      toMs: ROUGH_MS - 10_000,
      isCalm: !this.isEventful,
      isCompared: this.isCompared,
      isHasty: options.isHasty === true,
      ...(options.isNix === true && { convert: (one) => this.storePaths.convert(one) }),
    })
    if (options.isDirect === true) plans.push(...directPlans(dice))
    this.#clients = plans.map((plan, at) => ({
      plan,
      unsent:
        plan.wire.session !== undefined || (options.isInParts === true && at % 2 === 0)
          ? partsOf(plan.wire)
          : [plan.wire],
      isAccepted: false,
      hasCancelled: false,
    }))
    for (const { wire } of plans)
      for (const { name } of wire.graph.derivations)
        this.places.addEverywhere(sha(`source of ${name}`))
  }

  run(): SimReport {
    this.#startOwner()
    for (const worker of this.#workers) worker.start()
    for (const client of this.#clients)
      this.clock.setTimer(client.plan.atMs - this.clock.nowMs(), () => this.#submit(client))
    for (const { plan } of this.#clients)
      if (plan.wire.session !== undefined) new SimSession(this, plan.wire).run()
    if (this.isNix) this.#liar.start({ fromMs: 6_000, toMs: ROUGH_MS - 10_000 })
    if (this.isEventful) this.#troubleSoon(this.dice.pick([400, 1_200, 4_000]))
    this.#runUntil(ROUGH_MS, () => false)
    this.#makePeace()
    this.#runUntil(ROUGH_MS + PEACE_MS_MAX, () => this.#areAllEnded() && this.#liar.isOver)
    this.#checkEnds()
    this.#liar.checkEnds()
    this.#runUntil(this.clock.nowMs() + QUIET_MS, () => false)
    this.#runUntil(this.clock.nowMs() + REPAIR_MS_MAX, () => this.#unrepaired() === undefined)
    this.#checkQuiet()
    return this.#report()
  }

  #runUntil(untilMs: number, isOver: () => boolean): void {
    while (!isOver() && this.clock.step(untilMs)) {
      this.#events += 1
      this.check(this.#events < EVENTS_MAX, `${EVENTS_MAX} events and no end`)
    }
  }

  /** Round-trips the value through its encoding if `isEncoded` is set. */
  overWire<T>(schema: z.ZodType<T>, value: T): T {
    return this.#options.isEncoded === true
      ? decodeObject(schema, encodeObject(schema, value), 'simulated')
      : value
  }

  check(holds: boolean, message: string): void {
    if (holds) return
    throw new BrokenInvariant(`seed ${this.#options.seed}, ${this.clock.nowMs()} ms: ${message}`)
  }

  trace(line: string): void {
    const entry = `${this.clock.nowMs()} ${line}`
    this.#trace.update(`${entry}\n`)
    this.#options.onTrace?.(entry)
  }

  get storeIds(): string[] {
    return this.#workers.flatMap(({ machine, peerId }) => (machine.isStore ? [peerId] : []))
  }

  workerOf(peerId: string): SimWorker {
    const worker = this.#workers.find(({ peerIds }) => peerIds.includes(peerId))
    if (worker === undefined) throw new RangeError(`no worker has the id ${peerId}`)
    return worker
  }

  /** Transfers the blob to the worker, directly or through a store. Returns false if there is no route. */
  bring(digest: Digest, worker: SimWorker): boolean {
    if (this.places.has(digest, worker.peerId)) return true
    const canCome = this.#workers.some(
      (other) => this.places.has(digest, other.peerId) && this.canServe(other),
    )
    if (canCome) this.places.add(digest, worker.peerId)
    return canCome
  }

  /** Whether other nodes can download from the worker, directly or through a store. */
  canServe(worker: SimWorker): boolean {
    const isThere = (other: SimWorker): boolean => other.isUp && other.connection !== undefined
    const isHub = (other: SimWorker): boolean =>
      other.machine.isStore && other.machine.isOpen && isThere(other)
    return isThere(worker) && (worker.machine.isOpen || this.#workers.some(isHub))
  }

  /** Records the use of an epoch. Returns false if an earlier coordinator process used it. */
  useEpoch(epoch: number): boolean {
    if (!this.#epochs.has(epoch)) this.#epochs.set(epoch, this.owner)
    return this.#epochs.get(epoch) === this.owner
  }

  onBuilt(lease: SimLease, result: ActionResult, worker: SimWorker): void {
    this.userlands.set(lease.actionDigest, { system: lease.system, userland: lease.userland })
    for (const entry of Object.values(result.outputs)) {
      const blob = blobOf(entry)
      if (blob === undefined) continue
      this.places.add(blob.digest, worker.peerId)
      this.#made.push(blob.digest)
    }
    // Jobs with credentials are built once per request.
    if (lease.credentials.length > 0) return
    const build = `${lease.jobKey} with ${JSON.stringify(lease.userland)}`
    // A request that starts over cancels its attempts, also one that is about to end: that result is not kept.
    const counted = [...(this.#builds.get(build) ?? []), lease.attempt].filter(
      (attempt) => this.owner?.scheduler.state.attempts.get(attempt)?.state !== 'cancelled',
    )
    const count = counted.length
    this.#builds.set(build, counted)
    this.check(
      this.isEventful || this.isCompared || count <= 1 + this.storePaths.uncheckedCount,
      `${lease.name} (${lease.jobKey}) was built ${count} times, though nothing failed`,
    )
  }

  // ---- clients

  #submit(client: Client, wire = client.unsent[0]): void {
    const { dice, clock } = this
    const { cancelAtMs } = client.plan
    if (wire === undefined) return
    clock.setTimer(dice.between(1, 60), () => {
      const { owner } = this
      owner?.submit(wire, () => {
        clock.setTimer(dice.between(1, 60), () => {
          // A response in flight is lost if the coordinator crashes.
          if (owner.isAlive && client.unsent[0] === wire) this.#accepted(client)
        })
      })
    })
    if (cancelAtMs !== undefined && !client.hasCancelled) {
      client.hasCancelled = true
      clock.setTimer(cancelAtMs - clock.nowMs(), () => this.#cancel(client))
    }
    clock.setTimer(dice.between(1_000, 5_000), () => {
      if (client.unsent[0] === wire || dice.chance(0.1)) this.#submit(client, wire)
    })
  }

  #accepted(client: Client): void {
    const isPart = client.unsent.shift()?.partOf !== undefined
    client.isAccepted = client.unsent.length === 0
    if (!client.isAccepted)
      this.clock.setTimer(this.dice.between(1, 2_000), () => this.#submit(client))
    else if (isPart) this.#reportUntilClosed(client)
  }

  /** The last report is sent when all jobs have ended. */
  #reportUntilClosed(client: Client): void {
    const { id } = client.plan.wire
    const request = this.owner?.scheduler.state.requests.get(id)
    // The close may still be lost in a crash, and the request then closes by itself.
    if (request?.inParts?.isOpen === false) return
    this.owner?.apply({ type: 'report', request: id, isLast: request?.unsettledCount === 0 })
    this.clock.setTimer(3_000, () => this.#reportUntilClosed(client))
  }

  /** Repeats the cancellation until the request has ended. */
  #cancel(client: Client): void {
    client.hasCancelled = true
    const { id } = client.plan.wire
    const state = this.owner?.scheduler.state.requests.get(id)?.state
    if (client.isAccepted && state !== undefined && state !== 'active') return
    this.owner?.apply({ type: 'cancel', request: id })
    this.clock.setTimer(2_000, () => this.#cancel(client))
  }

  // ---- fault injection

  #troubleSoon(meanMs: number): void {
    this.clock.setTimer(this.dice.between(1, 2 * meanMs), () => {
      if (!this.isRough) return
      this.#trouble()
      this.#troubleSoon(meanMs)
    })
  }

  #trouble(): void {
    const { dice } = this
    const worker = dice.pick(this.#workers)
    const troubles: readonly (() => void)[] = [
      () => this.#crashOwner(),
      () => this.#killWorker(worker),
      () => this.#killWorker(worker),
      () => this.#revoke(worker),
      () => worker.cutConnection(),
      () => worker.connection?.stall(dice.between(500, 30_000)),
      () => this.#isolate([worker]),
      () => this.#isolate(this.#workers.filter(() => dice.chance(0.5))),
      () => {
        worker.state = worker.state === 'ready' ? 'draining' : 'ready'
      },
      () => {
        worker.cpus = dice.between(1, worker.machine.cpus)
      },
      () => this.#loseBlobs(),
      () => this.#loseBlobs(),
      () => this.#askLost(),
      () => this.#leave(),
      ...(this.isNix ? [() => this.owner && this.storePaths.uploadLocal(this.owner)] : []),
    ]
    dice.pick(troubles)()
  }

  #startOwner(): void {
    this.owner = new SimOwner(this, this.#disk)
  }

  #crashOwner(): void {
    const { owner } = this
    if (owner === undefined) return
    this.trace('crash of the owner')
    this.#crashes += 1
    checkReplay(this, owner.scheduler, owner.allFacts)
    checkReplay(this, owner.scheduler, owner.compactedFacts, { isCompacted: true })
    const connections = this.#workers.map(({ connection }) => connection)
    owner.crash()
    this.owner = undefined
    for (const [at, worker] of this.#workers.entries()) {
      const connection = connections[at]
      if (connection !== undefined)
        this.clock.setTimer(this.dice.between(1, 8_000), () => worker.onOwnerCrash(connection))
    }
    this.clock.setTimer(this.dice.between(100, 12_000), () => this.#startOwner())
  }

  #killWorker(worker: SimWorker): void {
    if (!worker.isUp) return
    this.trace(`kill ${worker.machine.name}`)
    worker.kill()
    const isChanged = this.dice.chance(0.15) && !this.isCompared
    const next = isChanged
      ? otherEnvironment(this.dice, this.#machines.length)
      : worker.machine.environment
    this.clock.setTimer(this.dice.between(100, 25_000), () => worker.start(next))
  }

  /** Revokes the worker, possibly retroactively. */
  #revoke(worker: SimWorker): void {
    const { peerId, machine } = worker
    this.trace(`revoke ${machine.name}`)
    const revocation = {
      type: 'revoked',
      node: { peerId, name: machine.name },
      by: 'operator',
      sinceWall: this.dice.chance(0.3) ? 0 : this.clock.wallMs() - this.dice.between(0, 20_000),
      rebuild: this.dice.chance(0.5),
    } as const
    this.revocations.push(revocation)
    this.owner?.revoke(revocation)
    worker.takeNewKey()
    this.clock.setTimer(this.dice.between(100, 10_000), () => worker.start())
  }

  #isolate(workers: readonly SimWorker[]): void {
    this.trace(`isolate ${workers.map(({ machine }) => machine.name).join()}`)
    const ms = this.dice.between(1_000, 40_000)
    for (const worker of workers) {
      worker.isCut = true
      worker.cutConnection()
      this.clock.setTimer(ms, () => {
        worker.isCut = false
      })
    }
  }

  #loseBlobs(): void {
    for (let count = this.dice.between(1, 3); count > 0 && this.#made.length > 0; count -= 1) {
      // Prefer the newest blob, which is likely to be needed next.
      const digest = this.dice.chance(0.5) ? this.#made.at(-1) : this.dice.pick(this.#made)
      if (digest === undefined || !this.places.lose(digest)) continue
      this.trace(`lose ${digest.slice(0, 8)}`)
    }
  }

  /** Reports an output of a finished request as lost. */
  #askLost(): void {
    const done = [...(this.owner?.scheduler.state.finished ?? [])].filter(
      ({ state }) => state === 'done',
    )
    if (done.length === 0) return
    const request = this.dice.pick(done)
    this.owner?.apply({
      type: 'lost',
      request: request.wire.id,
      derivation: this.dice.pick(graphOf(request).wanted),
    })
  }

  /** Simulates a client that leaves without downloading its outputs. */
  #leave(): void {
    const { wire } = this.dice.pick(this.#clients).plan
    this.owner?.apply({ type: 'left', request: wire.id })
  }

  #makePeace(): void {
    this.trace('peace')
    this.isRough = false
    for (const worker of this.#workers) {
      worker.isCut = false
      worker.state = 'ready'
      worker.cpus = worker.machine.cpus
      if (worker.isUp && worker.usesUserlandOf !== worker.machine.environment) worker.kill()
      this.clock.setTimer(this.dice.between(1, 1_000), () => {
        if (worker.usesUserlandOf !== worker.machine.environment) worker.kill()
        worker.start()
      })
    }
    // Cancel unsatisfiable requests, which would wait for a day.
    for (const client of this.#clients)
      if (client.plan.isImpossible && !client.plan.wire.noWait)
        this.clock.setTimer(5_000, () => this.#cancel(client))
  }

  // ---- final checks

  #areAllEnded(): boolean {
    const requests = this.owner?.scheduler.state.requests
    return this.#clients.every(({ plan, isAccepted }) => {
      const state = requests?.get(plan.wire.id)?.state
      return isAccepted && state !== undefined && state !== 'active'
    })
  }

  #checkEnds(): void {
    for (const client of this.#clients) {
      const { id } = client.plan.wire
      const request = this.owner?.scheduler.state.requests.get(id)
      this.check(
        client.isAccepted && request !== undefined,
        `${id} was ${client.isAccepted ? 'accepted and forgotten' : 'never accepted'}`,
      )
      if (request !== undefined) this.#checkEnd(client, request)
    }
  }

  #checkEnd(client: Client, request: Request): void {
    const { id } = client.plan.wire
    const steps = [...request.steps.values()]
    const phases = steps.map((step) => `${step.derivation.name} ${step.phase}`).join(', ')
    checkUserlands(this, request)
    if (request.inParts !== undefined) checkTally(this, request, request.inParts)
    checkSecrets(this, request)
    switch (request.state) {
      case 'active':
        this.check(false, `${id} has not ended: ${phases}`)
        return
      case 'cancelled':
        this.check(client.hasCancelled, `${id} is cancelled, and nobody cancelled it`)
        return
      case 'done':
        this.storePaths.checkOutputs(request)
        this.check(
          steps.length === client.plan.wire.graph.derivations.length,
          `${id} lacks a part: ${phases}`,
        )
        this.check(
          steps.every((step) => step.phase === 'done' && step.outputs !== undefined),
          `${id} is done: ${phases}`,
        )
        this.check(
          steps.every((step) => behaviourOfStep(step) !== 'fail'),
          `${id} is done, though one of it always fails`,
        )
        return
      case 'failed': {
        const failed = steps.filter((step) => step.phase === 'failed')
        this.check(failed.length > 0, `${id} has failed without a failure: ${phases}`)
        for (const step of failed) this.#checkReason(client, step)
      }
    }
  }

  /** Checks that the step's error code matches a real cause. */
  #checkReason(client: Client, step: Step): void {
    const code = step.failure?.code ?? ''
    const behaviour = behaviourOfStep(step)
    const { noWait } = client.plan.wire
    const isTrue: Record<string, boolean> = {
      MESH0401: behaviour === 'fail',
      MESH0405: this.isCompared && behaviour === 'random',
      MESH0402: behaviour === 'slow' && step.derivation.run.timeoutMs < SLOW_MS,
      MESH0301: client.plan.isImpossible || (noWait && this.isEventful),
      MESH0302: client.plan.wire.waitLimitMs !== undefined,
      MESH0505: this.isEventful,
      MESH0506: this.isEventful,
      MESH0507: this.isEventful,
    }
    const { id } = client.plan.wire
    this.check(
      isTrue[code] === true,
      `${id} ${step.derivation.name} (${behaviour}) failed with ${code}: ${step.failure?.message}`,
    )
  }

  #checkQuiet(): void {
    const { owner } = this
    if (owner === undefined)
      throw new BrokenInvariant(`seed ${this.#options.seed}: the owner is not there`)
    for (const worker of this.#workers) {
      const { name } = worker.machine
      this.check(
        worker.running.size === 0,
        `${name} still runs ${[...worker.running.keys()].join()}`,
      )
      this.check(
        worker.finished.size === 0,
        `${name} still keeps the outcomes of ${[...worker.finished.keys()].join()}`,
      )
    }
    const { nodes, queues, state } = owner.scheduler
    for (const node of nodes.values())
      this.check(
        node.attempts.size === 0 && node.allocated.cpus === 0,
        `${node.record.name} has reservations`,
      )
    this.check([...queues.all].length === 0, 'there are queues')
    this.check(
      state.openJobs.size === 0,
      `these jobs are open: ${[...state.openJobs.keys()].join()}`,
    )
    this.check(
      owner.scheduler.downloads.held().next().done === true,
      'a client that is gone holds outputs',
    )
    const unrepaired = this.#unrepaired()
    // A quarantine keeps a deadline pending even when no job waits.
    const isAnyQuarantined = [...nodes.values()].some(({ state: taken }) => taken === 'quarantined')
    this.check(unrepaired === undefined, `${unrepaired} is done with too few replicas`)
    this.check(
      this.#isAnyLost() || isAnyQuarantined || isQuiet(owner.scheduler, this.clock.nowMs()),
      'a deadline is waited for',
    )
    checkReplay(this, owner.scheduler, owner.allFacts)
    checkHistory(this, this.#disk.facts)
  }

  get #done(): Request[] {
    const finished = [...(this.owner?.scheduler.state.finished ?? [])]
    return finished.filter(({ state }) => state === 'done')
  }

  /** Returns the id of a finished request that is under-replicated although it could be repaired. */
  #unrepaired(): string | undefined {
    return this.#done.find((request) => {
      const { takesCopy, replicasAtEnd, inParts } = request
      if (inParts !== undefined && replicasAtEnd === undefined) return false
      const possible = Math.min(2, this.storeIds.length + Number(takesCopy))
      const replicas = this.owner?.scheduler.replicasOf(request) ?? 0
      return replicas < possible && !this.#isLost(request)
    })?.wire.id
  }

  #isAnyLost(): boolean {
    return this.#done.some((request) => this.#isLost(request))
  }

  #isLost(request: Request): boolean {
    return wantedBlobs(request).some((digest) => this.places.isLost(digest))
  }

  #report(): SimReport {
    const requests = { done: 0, failed: 0, cancelled: 0 }
    for (const { state } of this.owner?.scheduler.state.requests.values() ?? [])
      if (state !== 'active') requests[state] += 1
    return {
      traceHash: this.#trace.digest('hex'),
      events: this.#events,
      virtualMs: this.clock.nowMs(),
      requests,
      facts: this.#disk.facts.length,
      directJobs: this.#disk.facts.filter((fact) => 'inSlot' in fact).length,
      crashes: this.#crashes,
      copies: this.copies,
      unreached: this.unreached,
      replacedClosures: this.storePaths.replacedCount,
      deeds: this.#liar.deeds,
    }
  }
}

function behaviourOfStep(step: Step): string {
  return behaviourOf({ argv: [step.derivation.builder, ...step.derivation.args] })
}
