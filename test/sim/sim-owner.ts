/**
 * The simulated coordinator: the scheduler with a fake driver and disk. A crash loses unwritten records, and a write in
 * progress may or may not survive.
 */
import type { Timer } from '../../src/base/clock.ts'
import { blobOf } from '../../src/wire/core/tree.ts'
import type { Digest } from '../../src/wire/core/digest.ts'
import { JournalRecord, type RequestWire } from '../../src/wire/work/journal-records.ts'
import type { ActionResult } from '../../src/wire/jobs/result.ts'
import type { PeerRecord } from '../../src/wire/trust/peer-record.ts'
import type { SyncMessage } from '../../src/wire/work/work-messages.ts'
import type {
  OutputCopy,
  Effect,
  Event,
  EventTime,
  LastSeenNode,
} from '../../src/scheduler/state/events.ts'
import {
  compactionFilterOf,
  snapshotOf,
} from '../../src/node/coordinator/journal/compaction-filter.ts'
import { Scheduler } from '../../src/scheduler/scheduler.ts'
import { seenBy } from '../scheduler/samples.ts'
import type { Connection } from './connection.ts'
import { checkDesired, checkState, DurableIndex, StoringWatch } from './invariants.ts'
import { PatienceWatch } from './patience-watch.ts'
import { SimPathAuthority } from './sim-path-authority.ts'
import type { Simulation } from './simulation.ts'
import type { Orders, SimWorker } from './sim-worker.ts'
import { checkRunsOnce } from './sim-slots.ts'
import { compressInMemory } from '../../src/node/coordinator/driver/compress-in-memory.ts'

/** The state that survives a crash. */
export class Disk {
  readonly facts: JournalRecord[] = []
  /** Nodes known before the last crash. */
  seen: readonly LastSeenNode[] = []
  readonly cache = new Map<Digest, Map<Digest, ActionResult>>()
  readonly index = new DurableIndex()
  readonly #sim: Simulation

  constructor(sim: Simulation) {
    this.#sim = sim
  }

  append(facts: readonly JournalRecord[]): void {
    for (const fact of facts) {
      this.facts.push(this.#sim.overWire(JournalRecord, fact))
      this.index.add(fact)
    }
  }

  store(result: ActionResult): void {
    const results = this.cache.get(result.jobKey) ?? new Map<Digest, ActionResult>()
    results.set(result.action, result)
    this.cache.set(result.jobKey, results)
  }
}

/** Number of events between compactions. */
const COMPACT_EVERY = 300
const ARCHIVE_EVERY = 7
const UNREACHED = 'it could not be brought'

interface Compaction {
  /** Number of leading journal records that `isNeeded` filters. */
  readonly count: number
  readonly isNeeded: (fact: JournalRecord) => boolean
  readonly learnt: readonly JournalRecord[]
}

export type Revocation = Extract<Event, { type: 'revoked' }>

interface Port {
  readonly worker: SimWorker
  readonly connection: Connection
  seq: number
  isAsked: boolean
}

interface Batch {
  effects: Effect[]
  waiting: (() => void)[]
}

export class SimOwner {
  readonly scheduler: Scheduler
  readonly pathAuthority: SimPathAuthority
  readonly #sim: Simulation
  /** Blob providers learned since the last start. */
  readonly #providers = new Map<Digest, Set<string>>()
  readonly #storing: StoringWatch
  readonly #patience: PatienceWatch
  readonly #disk: Disk
  readonly #ports = new Map<string, Port>()
  #batch: Batch = { effects: [], waiting: [] }
  #writing: readonly Effect[] = []
  #isFlushing = false
  #syncedSeq = 0
  #timer: Timer | undefined
  #timerAtMs = Number.POSITIVE_INFINITY
  isAlive = true
  #events = 0
  #compaction: Compaction

  constructor(sim: Simulation, disk: Disk) {
    this.#sim = sim
    this.#disk = disk
    this.pathAuthority = new SimPathAuthority(sim, this)
    this.#storing = new StoringWatch(sim)
    this.#patience = new PatienceWatch(sim)
    this.scheduler = new Scheduler({
      selfId: 'owner',
      providersOf: (digest) => [...(this.#providers.get(digest) ?? [])],
    })
    for (const fact of disk.facts) this.scheduler.replay(fact)
    this.#compaction = this.#beginCompaction()
    this.#take(this.scheduler.recover(this.#moment()))
    this.apply({ type: 'remembered', nodes: disk.seen })
    const { revoked } = this.scheduler.state.nodeFacts
    for (const revocation of sim.revocations)
      if (!revoked.has(revocation.node.peerId)) this.apply({ ...revocation, rebuild: false })
  }

  #moment(): EventTime {
    return { nowMs: this.#sim.clock.nowMs(), wallMs: this.#sim.clock.wallMs(), ownBlobBytes: 0 }
  }

  /** The journal as it would be after a compaction that ran concurrently with appends. */
  get compactedFacts(): JournalRecord[] {
    const { count, isNeeded, learnt } = this.#compaction
    const all = this.allFacts
    return [...all.slice(0, count).filter(isNeeded), ...learnt, ...all.slice(count)]
  }

  #beginCompaction(): Compaction {
    const { state } = this.scheduler
    return {
      count: this.allFacts.length,
      isNeeded: compactionFilterOf(state),
      learnt: snapshotOf(state, this.#sim.clock.wallMs()),
    }
  }

  get allFacts(): JournalRecord[] {
    const unwritten = [...this.#writing, ...this.#batch.effects].flatMap((effect) =>
      effect.type === 'fact' ? [effect.fact] : [],
    )
    return [...this.#disk.facts, ...unwritten]
  }

  apply(event: Event): void {
    if (!this.isAlive) return
    this.#take(this.scheduler.apply(event, this.#moment()))
    checkState(this.#sim, this.scheduler)
    checkRunsOnce(this.#sim, this)
    this.#events += 1
    if (this.#events % COMPACT_EVERY === 0) this.#compaction = this.#beginCompaction()
    this.#storing.look(this.scheduler)
    this.#patience.look(this.scheduler)
    if (this.#events % ARCHIVE_EVERY === 0)
      this.scheduler.state.archive.shrink(compressInMemory, 1, 0)
  }

  applyDurably(event: Event, done: () => void): void {
    this.apply(event)
    this.#whenSynced(done)
  }

  submit(request: RequestWire, onAccepted: () => void): void {
    this.apply({ type: 'submit', request })
    this.#whenSynced(() => {
      this.#sim.check(
        this.#disk.index.accepted.has(request.id),
        `acceptance of ${request.id} left before it was durable`,
      )
      onAccepted()
    })
  }

  attach(worker: SimWorker, record: PeerRecord, boot: string, connection: Connection): void {
    this.#ports.set(worker.peerId, { worker, connection, seq: 0, isAsked: false })
    this.apply({
      type: 'node-up',
      record,
      version: { mesh: '0', protocols: [] },
      boot,
    })
  }

  detach(worker: SimWorker, connection: Connection): void {
    if (this.#ports.get(worker.peerId)?.connection !== connection) return
    this.#ports.delete(worker.peerId)
    this.apply({ type: 'node-down', peerId: worker.peerId, note: 'the connection broke' })
  }

  sync(
    worker: SimWorker,
    connection: Connection,
    message: SyncMessage,
    results: ReadonlyMap<string, ActionResult>,
  ): void {
    if (this.#ports.get(worker.peerId)?.connection !== connection) return
    this.apply({ type: 'sync', peerId: worker.peerId, message, results })
  }

  /** Applies the revocation and closes the node's connection. */
  revoke(revocation: Revocation): void {
    this.#ports.get(revocation.node.peerId)?.connection.break()
    this.#ports.delete(revocation.node.peerId)
    this.apply(revocation)
  }

  crash(): void {
    this.isAlive = false
    this.#timer?.cancel()
    this.#disk.seen = seenBy(this.scheduler)
    for (const { connection } of this.#ports.values()) connection.break()
    if (this.#writing.length === 0 || this.#sim.dice.chance(0.4)) return
    this.#commit(this.#writing)
    if (this.#sim.dice.chance(0.5)) this.#disk.append(factsOf(this.#writing))
  }

  // ---- effects, as in the driver of a node

  #take(effects: readonly Effect[]): void {
    for (const effect of effects)
      if (effect.type === 'fact') {
        this.#sim.trace(`fact ${effect.fact.type} ${factSubject(effect.fact)}`)
        if (effect.fact.type === 'closed') this.#storing.onClosed(this.scheduler, effect.fact)
        if (effect.fact.type === 'retried') this.#patience.beginAnew(effect.fact.request)
      }
    this.#batch.effects.push(...effects)
    this.#arm()
    this.#flush()
  }

  #whenSynced(done: () => void): void {
    this.#batch.waiting.push(done)
    this.#flush()
  }

  #flush(): void {
    if (this.#isFlushing || (this.#batch.effects.length === 0 && this.#batch.waiting.length === 0))
      return
    this.#isFlushing = true
    const { clock, dice } = this.#sim
    // Events of one turn of the event loop share a write.
    clock.setTimer(0, () => {
      if (!this.isAlive) return
      const batch = this.#batch
      this.#batch = { effects: [], waiting: [] }
      this.#writing = batch.effects
      const seq = this.scheduler.state.factSeq
      const facts = factsOf(batch.effects)
      const tookMs =
        facts.length === 0 ? 0 : dice.chance(0.03) ? dice.between(100, 3_000) : dice.between(1, 8)
      clock.setTimer(tookMs, () => {
        if (!this.isAlive) return
        this.#commit(batch.effects)
        this.#disk.append(facts)
        this.#writing = []
        this.#syncedSeq = seq
        for (const done of batch.waiting) done()
        this.#release(batch.effects)
        this.#isFlushing = false
        this.#flush()
      })
    })
  }

  #commit(effects: readonly Effect[]): void {
    for (const effect of effects) {
      if (effect.type === 'found') this.#provides(effect.result)
      if (effect.type !== 'commit') continue
      const { attempt } = effect.result
      this.#sim.check(
        this.scheduler.state.attempts.get(attempt)?.job.isPrivate !== true,
        `the result of ${attempt} is for its request alone and was stored`,
      )
      this.#disk.store(effect.result)
      this.#provides(effect.result)
    }
  }

  #release(effects: readonly Effect[]): void {
    for (const effect of effects) {
      if (effect.type === 'desired') this.#askDesired(effect.peerId)
      if (effect.type === 'copy') this.#copy(effect.copy)
      if (effect.type === 'agree') this.pathAuthority.ask(effect.question)
      if (effect.type === 'check') this.#check(effect)
      if (effect.type !== 'lookup') continue
      const { job, key } = effect
      this.#sim.clock.setTimer(this.#sim.dice.between(1, 20), () => {
        const results = [...(this.#disk.cache.get(key)?.values() ?? [])]
        for (const result of results) this.#provides(result)
        this.apply({ type: 'looked-up', job, results })
      })
    }
  }

  #provides(result: ActionResult): void {
    for (const entry of Object.values(result.outputs))
      if (entry.kind !== 'symlink') this.#addProvider(entry.digest, result.builder.peerId)
  }

  #addProvider(digest: Digest, peerId: string): void {
    this.#providers.set(digest, (this.#providers.get(digest) ?? new Set()).add(peerId))
  }

  /** Simulates a copy. Some copies take longer than a request waits for replicas. */
  #copy(copy: OutputCopy): void {
    const { clock, dice } = this.#sim
    const tookMs = dice.chance(0.05) ? dice.between(5_000, 90_000) : dice.between(5, 2_000)
    clock.setTimer(tookMs, () => {
      const worker = this.#sim.workerOf(copy.to)
      const ok =
        this.#ports.has(copy.to) &&
        worker.isUp &&
        digestsOf(copy).every((digest) => this.#sim.bring(digest, worker))
      this.#copied(copy, ok ? '' : UNREACHED)
    })
  }

  #copied(copy: OutputCopy, message: string): void {
    const { id, to } = copy
    const ok = message === ''
    const digests = digestsOf(copy)
    if (ok) for (const digest of digests) this.#addProvider(digest, to)
    this.#sim.copies += Number(ok)
    const lost = new Set(ok ? [] : digests.filter((digest) => this.#sim.places.isLost(digest)))
    this.apply({ type: 'copied', copy: id, ok, message, lost })
  }

  #check({ attempt, asks }: Extract<Effect, { type: 'check' }>): void {
    const { clock, dice, places } = this.#sim
    clock.setTimer(dice.between(5, 3_000), () => {
      const held = new Map<Digest, string[]>()
      for (const { entry, peers } of asks) {
        if (entry.kind === 'symlink') continue
        const { digest } = entry
        const having = peers.filter(
          (peerId) =>
            this.#ports.has(peerId) &&
            this.#sim.workerOf(peerId).isUp &&
            places.has(digest, peerId),
        )
        if (having.length > 0) held.set(digest, having)
      }
      this.#sim.unreached += held.size
      const answered = new Set(asks.flatMap(({ peers }) => peers))
      this.apply({ type: 'checked', attempt, held, answered })
    })
  }

  #askDesired(peerId: string): void {
    const port = this.#ports.get(peerId)
    if (port === undefined || port.isAsked) return
    port.isAsked = true
    this.#sim.clock.setTimer(this.#sim.dice.between(0, 3), () => {
      port.isAsked = false
      if (this.isAlive && this.#ports.get(peerId) === port) this.#sendDesired(port)
    })
  }

  #sendDesired(port: Port): void {
    const desired = this.scheduler.desiredOf(port.worker.peerId, this.#syncedSeq, port.seq + 1)
    if (desired === undefined) return
    port.seq += 1
    checkDesired(this.#sim, desired, this.#disk.index)
    const orders: Orders = {
      seq: port.seq,
      epoch: desired.epoch,
      limits: desired.limits,
      cancel: desired.cancel,
      ack: desired.ack,
      tools: desired.tools,
      allotments: desired.allotments,
      leases: desired.grants.map(({ attempt, action, limits, name }) => ({
        attempt: attempt.id,
        job: attempt.job.id,
        jobKey: attempt.job.key,
        name,
        action,
        actionDigest: attempt.action,
        node: attempt.node,
        system: attempt.system,
        isolation: attempt.isolation,
        userland: attempt.userland,
        cpus: attempt.allotted,
        memoryBytes: attempt.memoryBytes,
        limits,
        credentials: attempt.job.credentials,
      })),
    }
    const { worker, connection } = port
    connection.send('down', () => worker.receive(connection, orders))
  }

  #arm(): void {
    const next = this.scheduler.nextDeadlineMs()
    if (next === undefined) return
    if (this.#timer !== undefined && this.#timerAtMs <= next) return
    this.#timer?.cancel()
    this.#timerAtMs = next
    this.#timer = this.#sim.clock.setTimer(next - this.#sim.clock.nowMs(), () => {
      this.#timer = undefined
      this.#timerAtMs = Number.POSITIVE_INFINITY
      this.apply({ type: 'tick' })
      this.#arm()
    })
  }
}

const digestsOf = ({ entries }: OutputCopy): Digest[] =>
  entries.flatMap((entry) => blobOf(entry)?.digest ?? [])

function factsOf(effects: readonly Effect[]): JournalRecord[] {
  return effects.flatMap((effect) => (effect.type === 'fact' ? [effect.fact] : []))
}

function factSubject(fact: JournalRecord): string {
  switch (fact.type) {
    case 'epoch':
      return String(fact.epoch)
    case 'accepted':
    case 'announced':
      return fact.request.id
    case 'extended':
      return `${fact.request} ${fact.graph.derivations.length}`
    case 'added':
      return `${fact.request} ${fact.part}`
    case 'granted':
      return `${fact.attempt} of ${fact.job} on ${fact.node.name}`
    case 'raised':
      return `${fact.job} ${fact.memoryBytes}`
    case 'learnt':
      return ''
    case 'image-set':
    case 'image-removed':
      return fact.name
    case 'voted':
      return `${fact.job} ${fact.vote.attempt} on ${fact.vote.node.name}`
    case 'verified':
      return fact.action.slice(0, 6)
    case 'diverged':
    case 'audited':
      return `${fact.job} ${fact.name}`
    case 'adopted':
      return fact.attempt
    case 'ended':
      return `${fact.attempt} ${fact.state} ${fact.error ?? ''}`
    case 'joined':
    case 'joined-incomplete':
      return `${fact.request} ${fact.derivation} ${fact.job} ${fact.key.slice(0, 6)}`
    case 'failed':
      return `${fact.request} ${fact.derivation} ${fact.failure.code}`
    case 'pinned':
    case 'stored':
    case 'rewound':
    case 'reopened':
      return `${fact.request} ${fact.derivation}`
    case 'boosted':
    case 'held':
    case 'released':
    case 'cancelled':
    case 'retried':
    case 'sized':
      return `${fact.request} ${fact.derivation ?? ''}`
    case 'drained':
    case 'undrained':
    case 'slotted':
    case 'unslotted':
      return fact.selector
    case 'quarantined':
    case 'revoked':
      return fact.node.name
    case 'pardoned':
      return fact.node
    case 'killed':
      return `${fact.attempt} on ${fact.node.name}`
    case 'bound':
    case 'unbound':
    case 'noticed':
    case 'distrusted':
    case 'closed':
    case 'detachable':
    case 'left':
    case 'evicted':
      return fact.request
  }
}
