/**
 * Gives each simulated node a small store. Other users of the mesh keep the stores full, and pin some of their files.
 * Every output is one file, whose size depends on its derivation's name.
 */
import { hasCode } from '../../../src/base/errors.ts'
import type { Request } from '../../../src/scheduler/state/model.ts'
import type { BlobRef, Digest } from '../../../src/wire/core/digest.ts'
import { sha } from '../../scheduler/samples.ts'
import type { SimWorker } from '../sim-worker.ts'
import type { Simulation } from '../simulation.ts'
import { EvictionWatch } from './eviction-watch.ts'
import { NodeStorage } from './node-storage.ts'
import { SimClients } from './sim-clients.ts'
import type { DiskContents } from './sim-store.ts'

const MIB = 1024 ** 2
/** Pins take at most this share of a quota, and each write of another user at most a quarter of it. */
const PINNED_SHARE = 0.2
/** A store is full before its quota is reached, and other users' writes are in progress. */
const USABLE_SHARE = 0.6

/** What keeps blobs in a store: pins, a job's inputs, its unreported outputs, unfinished requests, and clients. */
export const HOLDERS = ['pins', 'inputs', 'outputs', 'requests', 'clients'] as const
export type Holder = (typeof HOLDERS)[number]

export interface DiskOptions {
  /** The stores ignore this kind of holder, so that an invariant should break. */
  readonly without?: Holder | undefined
}

export class SimDisks {
  readonly without: Holder | undefined
  readonly watch: EvictionWatch
  readonly clients: SimClients
  /** The number of faults that have destroyed blobs. */
  lossCount = 0
  readonly counts = { evictions: 0, offloads: 0, pins: 0, optionalCopies: 0, refusedCopies: 0 }
  readonly #sim: Simulation
  readonly #disks = new Map<SimWorker, DiskContents>()
  readonly #sizes = new Map<string, number>()
  readonly #typicalBytes: number
  /** For each request, the most that it and the other requests have needed at once. */
  readonly #peakBytes = new Map<string, number>()

  constructor(sim: Simulation, workers: readonly SimWorker[], { without }: DiskOptions) {
    this.#sim = sim
    this.without = without
    this.watch = new EvictionWatch(sim, this)
    this.clients = new SimClients(sim, this)
    const { dice } = sim
    this.#typicalBytes = dice.pick([0.2, 1, 1, 3, 8]) * MIB
    for (const worker of workers)
      this.#disks.set(worker, {
        quotaBytes: dice.between(40, 160) * MIB,
        records: new Map(),
        pins: [],
      })
  }

  diskOf(worker: SimWorker): DiskContents {
    const disk = this.#disks.get(worker)
    if (disk === undefined) throw new RangeError(`${worker.machine.name} has no disk`)
    return disk
  }

  open(worker: SimWorker): NodeStorage {
    this.watch.forget(worker)
    return new NodeStorage(this.#sim, this, worker, this.diskOf(worker))
  }

  sizeOf(name: string): number {
    const { dice } = this.#sim
    const sizeBytes =
      this.#sizes.get(name) ?? dice.between(1, this.#typicalBytes * (dice.chance(0.1) ? 10 : 2))
    this.#sizes.set(name, sizeBytes)
    return sizeBytes
  }

  holdersOf(digest: Digest): SimWorker[] {
    return [...this.#disks].flatMap(([worker, { records }]) =>
      records.has(digest) ? [worker] : [],
    )
  }

  /** Opens the blob at a node that the reader can reach, which is a use there. Returns false if there is none. */
  read(digest: Digest, reader?: SimWorker): boolean {
    const { places, dice } = this.#sim
    if (places.isEverywhere(digest)) return true
    const holders = this.holdersOf(digest).filter(
      (one) => one !== reader && this.#sim.canServe(one),
    )
    return holders.length > 0 && dice.pick(holders).storage?.store.use(digest) === true
  }

  storesFor(sender: SimWorker): NodeStorage[] {
    if (sender.connection === undefined) return []
    return [...this.#disks.keys()]
      .filter(({ machine, connection }) => machine.isStore && machine.isOpen && connection)
      .flatMap(({ storage }) => storage ?? [])
  }

  onRemoved(worker: SimWorker, digest: Digest, reason: string): void {
    this.#sim.trace(`${reason} ${digest.slice(0, 8)} on ${worker.machine.name}`)
    this.#sim.places.remove(digest, worker.peerId)
    this.counts[reason === 'moved' ? 'offloads' : 'evictions'] += 1
    this.watch.onRemoved(worker, digest)
  }

  /** Destroys the blob on every node, or all blobs of one node. */
  lose(what: Digest | SimWorker): void {
    this.lossCount += 1
    for (const [worker, { records, pins }] of this.#disks) {
      if (what === worker) pins.length = 0
      for (const digest of what === worker ? [...records.keys()] : [what])
        if (typeof digest === 'string' && records.delete(digest))
          this.#sim.places.remove(digest, worker.peerId)
    }
  }

  /** Starts the writes of other users, which go on until `untilMs`. */
  start(untilMs: number): void {
    const { clock, dice } = this.#sim
    const meanMs = dice.pick([100, 500, 3_000])
    let count = 0
    const writeSoon = (): void =>
      void clock.setTimer(dice.between(1, 2 * meanMs), () => {
        this.#sim.await(
          this.#write(dice.pick([...this.#disks.keys()]), sha(`other ${(count += 1)}`)),
        )
        if (clock.nowMs() < untilMs) writeSoon()
      })
    writeSoon()
  }

  async #write(worker: SimWorker, digest: Digest): Promise<void> {
    const { dice } = this.#sim
    const { storage } = worker
    const { quotaBytes, pins, records } = this.diskOf(worker)
    const blob = { digest, size: dice.between(1, (quotaBytes * PINNED_SHARE) / 4) }
    try {
      await storage?.write(blob)
      if (dice.chance(0.2)) this.#sim.await(this.#copy(worker, blob))
    } catch (error) {
      if (worker.storage === storage && !hasCode(error, 'MESH0503')) throw error
    }
    const pinnedBytes = pins.reduce((sum, { size }) => sum + size, blob.size)
    if (!records.has(digest) || pinnedBytes > quotaBytes * PINNED_SHARE || !dice.chance(0.1)) return
    storage?.store.pin(blob)
    this.counts.pins += 1
  }

  /** Makes a further copy, as a keeper does. */
  async #copy(from: SimWorker, blob: BlobRef): Promise<void> {
    const to = this.#sim.dice.pick([...this.#disks.keys()])
    const { storage } = to
    if (to === from || !to.machine.isStore) return
    try {
      await storage?.obtainOptional([blob])
    } catch (error) {
      if (to.storage === storage && !hasCode(error, 'MESH0503')) throw error
    }
  }

  /** Notes how much space the active requests could need now. Called after each event of the coordinator. */
  look(requests: Iterable<Request>): void {
    const all = [...requests]
    const names = all.flatMap(({ wire }) => wire.graph.derivations.map(({ name }) => name))
    const bytes = names.reduce((sum, name) => sum + this.sizeOf(name), 0)
    for (const { wire } of all)
      this.#peakBytes.set(wire.id, Math.max(bytes, this.#peakBytes.get(wire.id) ?? 0))
  }

  /** Whether each store had room for all outputs of the request, and of the requests beside it. */
  fits(id: string): boolean {
    const quotaBytes = Math.min(...this.#disks.values().map((disk) => disk.quotaBytes))
    return (this.#peakBytes.get(id) ?? 0) <= quotaBytes * USABLE_SHARE
  }
}
