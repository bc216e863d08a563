/** Gives each machine of a simulated tree a small store, and knows which blobs each one has. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { Digest } from '../../../src/wire/core/digest.ts'
import type { Entry } from '../../../src/wire/core/tree.ts'
import type { Machine } from '../tree/machine.ts'
import type { TreeSimulation } from '../tree/tree-simulation.ts'
import { Contents, MIB } from './contents.ts'
import { EvictionWatch } from './eviction-watch.ts'
import { NodeStorage } from './node-storage.ts'
import { RootBlobs } from './root-blobs.ts'
import { SimClients } from './sim-clients.ts'
import { recordOf, Records, type DiskContents } from './sim-store.ts'

/** What keeps blobs in a store: pins, a job's inputs, its unreported outputs, requests with their sources, and clients. */
export const HOLDERS = ['pins', 'inputs', 'outputs', 'sources', 'requests', 'clients'] as const
export type Holder = (typeof HOLDERS)[number]

export class SimDisks implements Disposable {
  readonly sim: TreeSimulation
  /** The stores ignore this kind of holder, so that an invariant should break. */
  readonly without: Holder | undefined
  readonly contents: Contents
  readonly watch = new EvictionWatch(this)
  readonly clients = new SimClients(this)
  /** The machines that build or store, whose quotas are small. */
  readonly small: readonly Machine[]
  /** The number of faults that have destroyed blobs, and the blobs of which they have destroyed a copy. */
  lossCount = 0
  readonly destroyed = new Set<Digest>()
  rootRunCount = 0
  /** The first error, since the production code catches those of its listeners. */
  failure: Error | undefined
  readonly counts = { evictions: 0, offloads: 0, pins: 0, optionalCopies: 0, refusedCopies: 0 }
  readonly #disks = new Map<Machine, DiskContents>()
  readonly #waiting = new Map<() => boolean, () => void>()
  readonly #directory = mkdtempSync(join(tmpdir(), 'mesh-sim-'))
  #root: RootBlobs | undefined

  constructor(sim: TreeSimulation, without: Holder | undefined) {
    this.sim = sim
    this.without = without
    this.contents = new Contents(sim.dice)
    this.small = sim.machines.filter(({ spec }) => spec.isStore || spec.builds !== undefined)
    for (const machine of sim.machines) {
      const quotaBytes = (this.small.includes(machine) ? sim.dice.between(40, 160) : 4_096) * MIB
      this.#disks.set(machine, {
        quotaBytes,
        records: new Records(),
        pins: [],
        sourcesPath: join(this.#directory, machine.name),
      })
    }
  }

  /** The latest run of the root, which may have been killed. */
  get root(): RootBlobs {
    if (this.#root === undefined) throw new RangeError('the root has not started')
    return this.#root
  }

  diskOf(machine: Machine): DiskContents {
    const disk = this.#disks.get(machine)
    if (disk === undefined) throw new RangeError(`${machine.name} has no disk`)
    return disk
  }

  /** Opens the store of a machine whose process is about to start. */
  open(machine: Machine): void {
    const { process, spec } = machine
    machine.storage = new NodeStorage(this, machine)
    if (process === undefined || spec.parents.length > 0) return
    this.#root = new RootBlobs(this, process.driver, machine.storage)
    this.rootRunCount += 1
  }

  fail(error: unknown): void {
    this.failure ??= error instanceof Error ? error : new Error(String(error))
  }

  /** Ends the simulation if `work` fails. */
  await(work: Promise<unknown>): void {
    work.catch((error: unknown) => this.fail(error))
  }

  /** Resolves after the first event of the root at which the condition holds. */
  async until(isMet: () => boolean): Promise<void> {
    if (!isMet()) await new Promise<void>((resolve) => void this.#waiting.set(isMet, resolve))
  }

  afterRootEvent(): void {
    for (const [isMet, resolve] of this.#waiting)
      if (isMet() && this.#waiting.delete(isMet)) resolve()
  }

  /** Whether each link between the machine and the root is up. */
  isLinked(machine: Machine): boolean {
    const { process, spec } = machine
    if (process === undefined || spec.parents.length === 0) return process !== undefined
    const parent = this.sim.machineBy(process.uplink?.parentId ?? '')
    return (
      parent?.process?.children.ids.includes(machine.peerId) === true &&
      !this.sim.network.isCut(machine, parent) &&
      !this.sim.network.isCut(parent, machine) &&
      this.isLinked(parent)
    )
  }

  holdersOf(digest: Digest): Machine[] {
    return this.disksWith(digest).filter(({ isGone }) => !isGone)
  }

  /** Returns the machines that have the blob and all that is below it, also those that are gone. */
  disksWith(digest: Digest): Machine[] {
    return this.sim.machines.filter((machine) =>
      this.contents.isWholeIn(this.diskOf(machine).records, digest),
    )
  }

  /** Opens the blob at a node that the reader can reach, which is a use there. Returns false if there is none. */
  read(digest: Digest, reader?: Machine): boolean {
    if (reader !== undefined && !this.isLinked(reader)) return false
    const holders = this.sim.machines.filter(
      (one) => one !== reader && this.diskOf(one).records.has(digest) && this.isLinked(one),
    )
    return holders.length > 0 && this.sim.dice.pick(holders).storage?.store.use(digest) === true
  }

  storesFor(sender: Machine): NodeStorage[] {
    if (!this.isLinked(sender)) return []
    return this.small
      .filter((machine) => machine.spec.isStore && this.isLinked(machine))
      .flatMap(({ storage }) => storage ?? [])
  }

  /** Puts a client's sources into the store of its node. */
  give(machine: Machine, entries: readonly Entry[]): void {
    for (const { digest, size } of this.contents.blobsOf(entries))
      this.diskOf(machine).records.set(digest, recordOf(size, 0))
  }

  onRemoved(machine: Machine, digest: Digest, reason: string): void {
    this.sim.trace(() => `${reason} ${digest.slice(0, 8)} on ${machine.name}`)
    this.counts[reason === 'moved' ? 'offloads' : 'evictions'] += 1
    this.watch.onRemoved(machine, digest)
  }

  /** Destroys all blobs of a machine that does not run. */
  wipe(machine: Machine): void {
    const { records, pins, sourcesPath } = this.diskOf(machine)
    rmSync(sourcesPath, { force: true })
    this.sim.trace(() => `empty disk on ${machine.name}`)
    this.#noteLoss(machine)
    records.clear()
    pins.length = 0
  }

  loseForGood(machine: Machine): void {
    machine.isGone = true
    this.sim.kill(machine)
    if (this.small.includes(machine)) this.#noteLoss(machine)
  }

  [Symbol.dispose](): void {
    for (const machine of this.sim.machines) this.sim.kill(machine)
    rmSync(this.#directory, { recursive: true })
  }

  #noteLoss(machine: Machine): void {
    this.lossCount += 1
    for (const digest of this.diskOf(machine).records.keys()) this.destroyed.add(digest)
  }
}
