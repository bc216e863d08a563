/** A machine of a simulated tree: its specification, disk and current daemon process. */
import type { Digest } from '../../../src/wire/core/digest.ts'
import type { Environment } from '../../../src/wire/jobs/environment.ts'
import { JournalRecord, type RequestWire } from '../../../src/wire/work/journal-records.ts'
import type { PeerRecord } from '../../../src/wire/trust/peer-record.ts'
import type { ActionResult, SignedResult } from '../../../src/wire/jobs/result.ts'
import type { LastSeenNode } from '../../../src/scheduler/state/events.ts'
import { peerOf } from '../../scheduler/samples.ts'
import type { NodeStorage } from '../disks/node-storage.ts'
import type { TreeProcess } from './tree-process.ts'
import type { TreeWorld } from './world.ts'

export interface MachineSpec {
  readonly name: string
  /** Parent names in order of preference. */
  readonly parents: readonly string[]
  /** Undefined for a machine without a worker. */
  readonly builds: Building | undefined
  readonly isStore: boolean
  /** False for a machine behind NAT. */
  readonly isDialable: boolean
  /** What the machine advertises, if that may be wrong. */
  readonly saysDialable?: boolean
}

export interface Building {
  readonly cpus: number
  readonly memoryBytes: number
  readonly environment: Environment
  /** Factor applied to build durations. */
  readonly slowness: number
  /** Whether the worker sends forged reports. */
  readonly isLiar: boolean
}

/** The state that survives a crash. */
export class Disk {
  readonly facts: JournalRecord[] = []
  /** Nodes known before the last crash. */
  seen: readonly LastSeenNode[] = []
  readonly outbox = new Map<string, RequestWire>()
  /** The action cache, by job key and action digest. */
  readonly results = new Map<Digest, Map<Digest, SignedResult>>()
  /** Ids of the requests and attempts in `facts`, by record type. */
  readonly accepted = new Set<string>()
  readonly granted = new Set<string>()
  readonly ended = new Set<string>()

  append(world: TreeWorld, facts: readonly JournalRecord[]): void {
    for (const fact of facts) {
      this.facts.push(world.overWire(JournalRecord, fact))
      if (fact.type === 'accepted') this.accepted.add(fact.request.id)
      if ((fact.type === 'accepted' || fact.type === 'added') && fact.part !== undefined)
        this.accepted.add(fact.part)
      if (fact.type === 'granted') this.granted.add(fact.attempt)
      if (fact.type === 'ended') this.ended.add(fact.attempt)
      if (fact.type === 'adopted') this.ended.delete(fact.attempt)
    }
  }

  copy(): Disk {
    const copy = new Disk()
    copy.facts.push(...this.facts)
    copy.seen = this.seen
    for (const [id, request] of this.outbox) copy.outbox.set(id, request)
    for (const [key, results] of this.results) copy.results.set(key, new Map(results))
    for (const name of ['accepted', 'granted', 'ended'] as const)
      for (const id of this[name]) copy[name].add(id)
    return copy
  }

  keep(result: ActionResult, signed: SignedResult): void {
    const results = this.results.get(result.jobKey) ?? new Map<Digest, SignedResult>()
    results.set(result.action, signed)
    this.results.set(result.jobKey, results)
  }

  resultsOf(key: Digest): SignedResult[] {
    return [...(this.results.get(key)?.values() ?? [])]
  }
}

export class Machine {
  readonly name: string
  readonly spec: MachineSpec
  /** Changes when the disk, which holds the key, is lost. */
  peerId: string
  disk = new Disk()
  process: TreeProcess | undefined
  /** Set while the process runs, in a simulation with disks. */
  storage: NodeStorage | undefined
  /** Whether the machine never starts again. */
  isGone = false
  /** Whether an earlier identity has vanished without a revocation. */
  hasVanished = false
  wallSkewMs = 0
  /** Number of CPUs currently offered. */
  cpus: number
  isDraining = false
  /** Replaces the environment of the specification at the next start. */
  otherEnvironment: Environment | undefined
  #identity = 1
  #boots = 0

  constructor(spec: MachineSpec) {
    this.spec = spec
    this.name = spec.name
    this.peerId = peerOf(`${spec.name} 1`)
    this.cpus = spec.builds?.cpus ?? 0
  }

  get isDialable(): boolean {
    return this.spec.isDialable
  }

  get record(): PeerRecord {
    const roles: PeerRecord['roles'] = []
    if (this.spec.builds !== undefined) roles.push('worker')
    if (this.spec.isStore) roles.push('store')
    return {
      peerId: this.peerId,
      name: this.name,
      roles,
      addresses: (this.spec.saysDialable ?? this.isDialable) ? ['/ip4/10.0.0.7/tcp/7421'] : [],
      http: null,
    }
  }

  nextBoot(): string {
    return String((this.#boots += 1))
  }

  /** Id of the current process run. */
  get boot(): string {
    return String(this.#boots)
  }

  /** Wipes the disk, which gives the node a new identity. */
  loseDisk(): void {
    this.disk = new Disk()
    this.#identity += 1
    this.peerId = peerOf(`${this.name} ${this.#identity}`)
  }
}
