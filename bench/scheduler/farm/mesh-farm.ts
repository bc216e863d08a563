/**
 * Runs the production scheduler on a simulated site in virtual time, with message latency.
 *
 * A journal record is durable after COMMIT_MS. There are no failures, and machines leave only when switched off.
 */
import type { Timer } from '../../../src/base/clock.ts'
import type {
  DesiredNodeState,
  Effect,
  Event,
  Grant,
  EventTime,
} from '../../../src/scheduler/state/events.ts'
import { Scheduler } from '../../../src/scheduler/scheduler.ts'
import type { Derivation, InputRef } from '../../../src/wire/jobs/derivation.ts'
import { sha256, type Digest } from '../../../src/wire/core/digest.ts'
import type { RequestWire } from '../../../src/wire/work/journal-records.ts'
import type { ActionResult } from '../../../src/wire/jobs/result.ts'
import {
  HEARTBEAT_MS,
  type FinishedAttempt,
  type SyncMessage,
} from '../../../src/wire/work/work-messages.ts'
import {
  derivation,
  environment,
  GIB,
  peerOf,
  requestWire,
  resultOf,
  unsigned,
} from '../../../test/scheduler/samples.ts'
import { SimClock } from '../../../test/sim/sim-clock.ts'
import { COMMIT_MS, LATENCY_MS, Site, type Machine, type Run } from './site.ts'
import { salted, type Source, type Task, type TaskGraph } from './task-graph.ts'

/** Reported peak memory of every build. */
const RSS_BYTES = 200 * 2 ** 20
const MACHINE_MEMORY_BYTES = 64 * GIB
/** Same limit as in the coordinator's provider table. */
const PROVIDERS_MAX = 8
const ENVIRONMENT = environment()

interface Work {
  readonly graph: TaskGraph
  readonly task: Task
}

export interface Start {
  readonly user: string
  readonly request: string
  readonly name: string
  readonly atMs: number
  /** Time since the request was submitted. */
  readonly waitMs: number
}

export class MeshFarm {
  readonly clock = new SimClock()
  readonly site: Site
  readonly scheduler: Scheduler
  readonly #nodes: FarmNode[] = []
  readonly #byPeer = new Map<string, FarmNode>()
  /** Tasks by request id and derivation name. */
  readonly #works = new Map<string, Work>()
  readonly #blobs = new Map<Digest, string>()
  readonly #submittedAtMs = new Map<string, number>()
  readonly #unfinished = new Map<string, number>()
  readonly #asked = new Set<FarmNode>()
  #timer: Timer | undefined
  #timerAtMs = Number.POSITIVE_INFINITY
  #eventCount = 0
  /** Whether idle machines skip heartbeats, which speeds up long simulations. */
  isQuiet = false
  /** Called when an attempt is granted. */
  onStart: (start: Start) => void = () => {}

  constructor(machines: readonly Machine[]) {
    this.site = new Site(this.clock, machines)
    this.scheduler = new Scheduler({
      selfId: peerOf('root'),
      providersOf: (digest) => this.#providersOf(digest),
    })
    this.#take(this.scheduler.recover(this.#moment()))
    for (const [at, machine] of machines.entries()) {
      const node = new FarmNode(this, at, machine)
      this.#nodes.push(node)
      this.#byPeer.set(node.peerId, node)
      node.up()
    }
  }

  /** Number of events applied to the scheduler. */
  get eventCount(): number {
    return this.#eventCount
  }

  /** Powers a machine on or off. */
  switch(at: number, isOn: boolean): void {
    const node = this.#nodes[at]
    if (node === undefined) throw new RangeError(`there is no machine ${at}`)
    if (isOn) node.up()
    else node.down()
  }

  peerAt(at: number): string {
    return this.#nodes[at]?.peerId ?? ''
  }

  #moment(): EventTime {
    return { nowMs: this.clock.nowMs(), wallMs: this.clock.wallMs(), ownBlobBytes: 0 }
  }

  #providersOf(digest: Digest): string[] {
    const blob = this.#blobs.get(digest)
    if (blob === undefined) return []
    return this.site.holdersOf(blob, PROVIDERS_MAX).map((at) => this.#nodes[at]?.peerId ?? '')
  }

  apply(event: Event): void {
    this.#eventCount += 1
    this.#take(this.scheduler.apply(event, this.#moment()))
  }

  #take(effects: readonly Effect[]): void {
    for (const effect of effects) {
      if (effect.type === 'lookup')
        this.clock.setTimer(COMMIT_MS, () =>
          this.apply({ type: 'looked-up', job: effect.job, results: [] }),
        )
      if (effect.type === 'copy')
        this.clock.setTimer(LATENCY_MS, () =>
          this.apply({
            type: 'copied',
            copy: effect.copy.id,
            ok: true,
            message: '',
            lost: new Set(),
          }),
        )
      if (effect.type === 'desired') this.#ask(this.#byPeer.get(effect.peerId))
      if (effect.type === 'fact' && effect.fact.type === 'granted') this.#granted(effect.fact)
      if (effect.type === 'fact' && effect.fact.type === 'pinned') {
        const { request } = effect.fact
        this.#unfinished.set(request, (this.#unfinished.get(request) ?? 0) - 1)
      }
    }
    this.#arm()
  }

  #granted(fact: { readonly job: string }): void {
    const [step] = this.scheduler.state.jobs.get(fact.job)?.waiters ?? []
    if (step === undefined) return
    const atMs = this.clock.nowMs()
    this.onStart({
      user: step.request.wire.user,
      request: step.request.wire.id,
      name: step.derivation.name,
      atMs,
      waitMs: atMs - (this.#submittedAtMs.get(step.request.wire.id) ?? atMs),
    })
  }

  #ask(node: FarmNode | undefined): void {
    if (node === undefined || this.#asked.has(node)) return
    this.#asked.add(node)
    this.clock.setTimer(COMMIT_MS, () => {
      this.#asked.delete(node)
      const seq = node.sentSeq + 1
      const desired = this.scheduler.desiredOf(node.peerId, this.scheduler.state.factSeq, seq)
      if (desired === undefined) return
      node.sentSeq = seq
      this.clock.setTimer(LATENCY_MS, () => node.receive(seq, desired))
    })
  }

  #arm(): void {
    const next = this.scheduler.nextDeadlineMs()
    if (next === undefined || (this.#timer !== undefined && this.#timerAtMs <= next)) return
    this.#timer?.cancel()
    this.#timerAtMs = next
    this.#timer = this.clock.setTimer(next - this.clock.nowMs(), () => {
      this.#timer = undefined
      this.#timerAtMs = Number.POSITIVE_INFINITY
      this.apply({ type: 'tick' })
      this.#arm()
    })
  }

  /** Submits a graph. Different salts keep identical tasks from sharing a job. */
  submit(graph: TaskGraph, options: { readonly user: string; readonly salt: string }): RequestWire {
    const taken = new Set(graph.tasks.flatMap(({ after }) => after))
    const wanted = graph.tasks.filter((_, at) => !taken.has(at)).map(({ name }) => name)
    const placed = salted(graph, options.salt)
    const derivations = graph.tasks.map((task, at) =>
      this.#derivationOf(graph, task, placed.tasks[at]?.sources ?? []),
    )
    const request: RequestWire = {
      ...requestWire(`${options.user}/${options.salt}`, derivations, { wanted }),
      user: options.user,
      keepGoing: true,
      takesCopy: true,
      submittedAtWall: this.clock.wallMs(),
    }
    for (const [at, { name }] of graph.tasks.entries()) {
      const task = placed.tasks[at]
      if (task !== undefined) this.#works.set(`${request.id}/${name}`, { graph: placed, task })
    }
    this.#submittedAtMs.set(request.id, this.clock.nowMs())
    this.#unfinished.set(request.id, graph.tasks.length)
    this.apply({ type: 'submit', request })
    return request
  }

  #derivationOf(graph: TaskGraph, task: Task, sources: readonly Source[]): Derivation {
    const inputs: Record<string, InputRef> = {}
    for (const [at, { name, bytes }] of sources.entries()) {
      const digest = sha256(name)
      this.#blobs.set(digest, name)
      inputs[`source${at}`] = {
        kind: 'entry',
        entry: { kind: 'file', digest, size: bytes, executable: false },
      }
    }
    for (const [at, before] of task.after.entries()) {
      const name = graph.tasks[before]?.name ?? ''
      inputs[`in${at}`] = { kind: 'output', derivation: name, output: 'out' }
    }
    return { ...derivation(task.name, { cpus: task.cpus }), inputs }
  }

  /** Advances the clock until every step of the request has its outputs. */
  runUntilDone(request: RequestWire): void {
    while ((this.#unfinished.get(request.id) ?? 0) > 0)
      if (!this.clock.step(Number.MAX_SAFE_INTEGER)) throw new Error('the request does not end')
  }

  runUntil(atMs: number): void {
    while (this.clock.step(atMs));
  }

  /** Returns the task that a grant runs. */
  workOf(grant: Grant): Work | undefined {
    for (const step of grant.attempt.job.shownBy) {
      const work = this.#works.get(`${step.request.wire.id}/${step.derivation.name}`)
      if (work !== undefined) return work
    }
    return undefined
  }

  madeBlob(digest: Digest, name: string): void {
    this.#blobs.set(digest, name)
  }
}

interface Running {
  readonly grant: Grant
  readonly run: Run
}

/** A simulated worker that reports its state and applies the desired state. */
class FarmNode {
  readonly at: number
  readonly peerId: string
  readonly #farm: MeshFarm
  readonly #machine: Machine
  readonly #running = new Map<string, Running>()
  readonly #finished = new Map<string, FinishedAttempt>()
  readonly #results = new Map<string, ActionResult>()
  sentSeq = 0
  #heardSeq = 0
  #seq = 0
  #isSaying = false
  #saidAtMs = 0
  #boot = 0
  #beating: Timer | undefined

  constructor(farm: MeshFarm, at: number, machine: Machine) {
    this.#farm = farm
    this.at = at
    this.#machine = machine
    this.peerId = peerOf(`machine ${at}`)
  }

  up(): void {
    const record = {
      peerId: this.peerId,
      name: `m${this.at}`,
      // The worker's store and the client's copy are two replicas, so no replication is needed.
      roles: ['worker' as const, 'store' as const],
      addresses: [`/ip4/10.0.${this.at >> 8}.${this.at & 255}/tcp/7421`],
      http: null,
    }
    const version = { mesh: '0', protocols: [] }
    this.#boot += 1
    this.#farm.apply({ type: 'node-up', record, version, boot: String(this.#boot) })
    this.#say()
    this.#beat()
  }

  /** Powers off the machine, which must be idle. */
  down(): void {
    if (this.#running.size > 0) throw new Error('a machine is switched off in its work')
    this.#beating?.cancel()
    this.#farm.apply({ type: 'node-down', peerId: this.peerId, note: 'switched off' })
  }

  #beat(): void {
    const { clock } = this.#farm
    const dueMs = Math.max(0, this.#saidAtMs + HEARTBEAT_MS - clock.nowMs())
    this.#beating = clock.setTimer(dueMs === 0 ? HEARTBEAT_MS : dueMs, () => {
      // In quiet mode, idle machines skip heartbeats.
      const isDue = clock.nowMs() >= this.#saidAtMs + HEARTBEAT_MS
      if (isDue && (this.#running.size > 0 || !this.#farm.isQuiet)) this.#say()
      this.#beat()
    })
  }

  /** Sends a full state report, coalescing simultaneous changes. */
  #say(): void {
    if (this.#isSaying) return
    this.#isSaying = true
    this.#farm.clock.setTimer(0, () => {
      this.#isSaying = false
      this.#saidAtMs = this.#farm.clock.nowMs()
      const results = new Map(this.#results)
      const message = this.#message()
      this.#farm.clock.setTimer(LATENCY_MS, () =>
        this.#farm.apply({ type: 'sync', peerId: this.peerId, message, results }),
      )
    })
  }

  #message(): SyncMessage {
    this.#seq += 1
    const { cpus, speed } = this.#machine
    const message = {
      type: 'sync' as const,
      seq: this.#seq,
      ackSeq: this.#heardSeq,
      state: 'ready' as const,
      note: '',
      environments: [ENVIRONMENT],
      capacity: { cpus, memoryBytes: MACHINE_MEMORY_BYTES, diskBytes: 1000 * GIB },
      running: [...this.#running.keys()].map((attempt) => ({
        attempt,
        phase: 'building' as const,
        phases: {},
      })),
      finished: [...this.#finished.values()],
      speed,
    }
    return message
  }

  receive(seq: number, { grants, cancel, ack }: DesiredNodeState): void {
    if (seq <= this.#heardSeq) return
    this.#heardSeq = seq
    let hasChanged = false
    for (const attempt of ack) {
      this.#finished.delete(attempt)
      this.#results.delete(attempt)
    }
    for (const attempt of cancel) {
      this.#running.get(attempt)?.run.cancel()
      if (!this.#running.delete(attempt)) continue
      this.#finished.set(attempt, {
        attempt,
        outcome: { kind: 'cancelled' },
        usage: null,
        phases: {},
        bytes: { peer: 0, mirror: 0, local: 0 },
      })
      hasChanged = true
    }
    for (const grant of grants) {
      const { id } = grant.attempt
      if (this.#running.has(id) || this.#finished.has(id)) continue
      this.#begin(grant)
      hasChanged = true
    }
    if (hasChanged) this.#say()
  }

  #begin(grant: Grant): void {
    const work = this.#farm.workOf(grant)
    if (work === undefined) throw new Error(`${grant.name} is no task of this farm`)
    const { graph, task } = work
    const run = this.#farm.site.begin(this.at, graph, task, () => this.#end(grant, run, task))
    this.#running.set(grant.attempt.id, { grant, run })
  }

  #end(grant: Grant, { fetchMs, buildMs }: Run, task: Task): void {
    const { id } = grant.attempt
    this.#running.delete(id)
    const [fetch, build] = [Math.round(fetchMs), Math.max(1, Math.round(buildMs))]
    const usage = { wallMs: build, cpuMs: build * task.cpus, maxRssBytes: RSS_BYTES }
    const digest = sha256(`out of ${grant.attempt.action}`)
    this.#farm.madeBlob(digest, task.name)
    const entry = { kind: 'file' as const, digest, size: task.outputBytes, executable: false }
    const result = { ...resultOf(grant, entry), usage }
    this.#results.set(id, result)
    this.#finished.set(id, {
      attempt: id,
      outcome: { kind: 'built', result: unsigned(result) },
      usage,
      phases: { fetch, build, upload: 0 },
      bytes: { peer: 0, mirror: 0, local: 0 },
    })
    this.#say()
  }
}
