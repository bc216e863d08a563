/**
 * What the machine of this node offers to builds. The machine is probed when the node starts, every ten minutes, and
 * when the configuration is read again (SIGHUP), for emulators are installed and memory is added while a node runs.
 * Every ten seconds it is asked whether packages were changed: a build with another compiler than the node has told of
 * would count as one with the compiler of before.
 */
import { networkInterfaces } from 'node:os'
import { join } from 'node:path'
import type { Logger } from 'pino'
import type { Clock, Timer } from '../../base/clock.ts'
import { messageOf } from '../../base/errors.ts'
import type { Executor } from '../../build/executor/executor.ts'
import { openHostEnvironment, type OwnUserland } from '../../build/host/host-environment.ts'
import { imageEnvironments } from '../../build/inputs/image-root.ts'
import { askFacts, type CustomFacts } from '../../build/probe/custom-facts.ts'
import { probeOffer, type OfferFacts } from '../../build/probe/machine-facts.ts'
import { otherNodes } from '../../build/probe/other-nodes.ts'
import { noWallsNotice } from '../../build/probe/no-walls.ts'
import { offeredOf, type Declared, type Offered } from '../../build/probe/offered.ts'
import type { Runnable } from '../../build/probe/systems.ts'
import type { Ability } from '../../build/probe/known.ts'
import type { VmOffer } from '../../build/probe/vm-offer.ts'
import { diskSpaceNow } from '../../io/fs/disk-space.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { Environment } from '../../wire/jobs/environment.ts'
import type { Fact } from '../../wire/machines/machine-fact.ts'
import type { Resources } from '../../wire/work/work-messages.ts'
import type { Config } from '../config/config.ts'
import { shownFacts } from './machine-view.ts'
import { findChanges } from './machine-changes.ts'

const LOOK_MS = 10 * 60_000
/** For other nodes it reads of all processes of the machine. */
const NODES_MS = 60_000
/** How often it is asked whether packages were changed. */
const PROGRAMS_MS = 10_000

export interface MachineDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly executor: Executor
}

/** The results of the first look at a machine, which begins before the worker opens. */
export interface FirstLook {
  readonly facts: Promise<OfferFacts>
  readonly userland: Promise<OwnUserland>
}

/** Begins while other parts of a node open, for it waits mostly for trials. `Machine.open` meets its failures. */
export function beginLook({ data, systems }: Config, executor: Promise<Executor>): FirstLook {
  const facts = probeOffer({ data, directory: data, systems })
  const sandbox = executor.then((opened) => opened.sandbox)
  const userland = openHostEnvironment({ directory: data, sandbox })
  void Promise.allSettled([facts, sandbox, userland])
  return { facts, userland }
}

export interface MachineOptions {
  /** The data directory. */
  readonly data: string
  /** Without it `Machine.open` looks at the machine itself. */
  readonly firstLook?: FirstLook | undefined
  readonly declared: Declared
  /** Programs of the operator that print facts about the machine. */
  readonly factPaths: readonly string[]
  /** The operator has asked for virtual machines. */
  readonly wantsVms?: boolean
}

/** The settings that limit what the machine offers. They may change while the node runs. */
export function machineOptions(config: Config): Omit<MachineOptions, 'data' | 'firstLook'> {
  const { cpus, memoryBytes, features, systems, facts } = config
  const declared = { cpus, memoryBytes, features, systems, isVmOnly: config.isolation === 'vm' }
  return { declared, factPaths: facts, wantsVms: config.vm.isWanted }
}

/** Probes the machine; tests pass one with fixed results. */
export type ProbeOffer = (options: {
  readonly data: string
  readonly directory: string
  readonly systems: readonly string[] | undefined
}) => Promise<OfferFacts>

export class Machine implements Disposable {
  readonly #deps: MachineDeps
  readonly #probe: ProbeOffer
  readonly #userland: OwnUserland
  readonly #end = new AbortController()
  #options: MachineOptions
  #facts: OfferFacts
  #custom: CustomFacts
  #offered: Offered
  #vms: readonly VmOffer[] = []
  /** Asked for with each message to the parent. */
  #shown: readonly Fact[]
  #diskBytes: number
  #nodesAtMs = -Infinity
  #programsAtMs: number
  #timer: Timer | undefined
  /** The look that runs, and the one that follows it for all calls of `look` meanwhile. */
  #looking: Promise<void> | undefined
  #next: Promise<void> | undefined
  #onChange: () => void = () => undefined

  private constructor(
    deps: MachineDeps,
    options: MachineOptions,
    found: { probe: ProbeOffer; userland: OwnUserland; facts: OfferFacts; custom: CustomFacts },
  ) {
    this.#deps = deps
    this.#programsAtMs = deps.clock.nowMs()
    this.#options = options
    this.#probe = found.probe
    this.#userland = found.userland
    this.#facts = found.facts
    this.#custom = found.custom
    this.#offered = this.#offer()
    this.#shown = this.#show()
    this.#diskBytes = this.#offered.diskBytes
  }

  static async open(
    deps: MachineDeps,
    options: MachineOptions,
    probe: ProbeOffer = probeOffer,
    openUserland: typeof openHostEnvironment = openHostEnvironment,
  ): Promise<Machine> {
    const { data, declared, firstLook } = options
    const [userland, facts, custom] = await Promise.all([
      firstLook?.userland ?? openUserland({ directory: data, sandbox: deps.executor.sandbox }),
      firstLook?.facts ?? probe({ data, directory: data, systems: declared.systems }),
      askFacts(deps.executor, {
        paths: options.factPaths,
        directory: join(data, 'facts'),
        signal: new AbortController().signal,
      }),
    ])
    const machine = new Machine(deps, options, { probe, userland, facts, custom })
    for (const notice of machine.offered.notices) deps.log.warn({ notice }, NOTICE)
    machine.#tellObstacle()
    machine.#arm()
    return machine
  }

  /** `listener` is called after each look that succeeded. */
  follow(listener: () => void): void {
    this.#onChange = listener
  }

  get offered(): Offered {
    return this.#offered
  }
  /** Of the whole machine, whatever its policy leaves to builds. */
  get capacity(): Resources {
    const { cpus, memoryBytes } = this.#offered
    return { cpus: cpus.value, memoryBytes: memoryBytes.value, diskBytes: this.#diskBytes }
  }
  get systems(): readonly Runnable[] {
    return this.#offered.systems
  }
  get environments(): readonly Environment[] {
    return this.#offered.environments
  }
  /** Whether builds in the sandbox may use KVM. */
  get kvm(): Ability {
    return this.#facts.kvm.sandbox
  }
  /** For `mesh nodes show`. */
  get facts(): readonly Fact[] {
    return this.#shown
  }

  probeTool(name: string, path?: string): Promise<Digest | null> {
    return this.#userland.probeTool(name, path)
  }

  /** Takes what the trials of virtual machines have found so far. */
  offerVms(vms: readonly VmOffer[]): void {
    this.#vms = vms
    this.#tellChanges()
    this.#shown = this.#show()
    this.#onChange()
  }

  /** Applies changed settings. The isolation changes only with a restart. */
  async declare({
    declared,
    factPaths,
  }: Pick<MachineOptions, 'declared' | 'factPaths'>): Promise<void> {
    const { isVmOnly } = this.#options.declared
    this.#options = { ...this.#options, declared: { ...declared, isVmOnly }, factPaths }
    await this.look()
  }

  /** Resolves after a look that began at or after this call. Never rejects. */
  look(): Promise<void> {
    if (this.#looking === undefined) {
      this.#looking = this.#look().finally(() => {
        this.#looking = undefined
      })
      return this.#looking
    }
    this.#next ??= this.#looking.then(() => {
      this.#next = undefined
      return this.look()
    })
    return this.#next
  }

  /** Reads the free space of the disk, which changes more often than the rest. */
  lookAtDisk(): void {
    const { data } = this.#options
    try {
      this.#diskBytes = diskSpaceNow(data).freeBytes
    } catch (error) {
      const reason = messageOf(error)
      this.#deps.log.warn({ path: data, reason }, 'free disk space could not be read')
    }
  }

  /** A node that shared this machine, and was told of, may have gone. Does nothing if called again soon. */
  lookAtNodes(): void {
    const before = this.#facts.otherNodes
    const nowMs = this.#deps.clock.nowMs()
    if (before.length === 0 || nowMs - this.#nodesAtMs < NODES_MS) return
    this.#nodesAtMs = nowMs
    const there = otherNodes(this.#options.data)
    const remaining = before.filter((node) => there.includes(node))
    if (remaining.length === before.length) return
    this.#facts = { ...this.#facts, otherNodes: remaining }
    this.#offered = this.#offer()
    this.#shown = this.#show()
    this.#onChange()
  }

  /**
   * To be called often: packages may have been upgraded, installed or removed. Resolves to whether it has looked at their
   * programs.
   */
  async lookAtPrograms(): Promise<boolean> {
    const nowMs = this.#deps.clock.nowMs()
    if (this.#end.signal.aborted || nowMs - this.#programsAtMs < PROGRAMS_MS) return false
    this.#programsAtMs = nowMs
    return this.#userland.hasNews() && (await this.readPrograms())
  }

  /** Hashes the C library and the base tools again. Resolves to whether that has worked. */
  async readPrograms(): Promise<boolean> {
    try {
      await this.#userland.look()
    } catch (error) {
      // A package is being replaced at this moment.
      this.#deps.log.warn({ err: error }, 'the programs of the machine could not be probed')
      return false
    }
    if (this.#tellChanges()) {
      this.#shown = this.#show()
      this.#onChange()
    }
    return true
  }

  async #look(): Promise<void> {
    const { log, executor } = this.#deps
    const { data, declared, factPaths } = this.#options
    const { signal } = this.#end
    if (signal.aborted) return
    this.#timer?.cancel()
    try {
      const [facts, custom] = await Promise.all([
        this.#probe({ data, directory: data, systems: declared.systems }),
        askFacts(executor, { paths: factPaths, directory: join(data, 'facts'), signal }),
        this.#userland.look(),
      ])
      this.#facts = facts
      this.#custom = custom
      const before = this.#offered
      this.#tellChanges()
      this.#shown = this.#show()
      this.#diskBytes = this.#offered.diskBytes
      for (const notice of this.#offered.notices)
        if (!before.notices.includes(notice)) log.warn({ notice }, NOTICE)
      if (this.#offered.obstacle !== before.obstacle) this.#tellObstacle()
      this.#onChange()
    } catch (error) {
      // The node goes on offering what the last successful look found.
      if (!signal.aborted) log.warn({ err: error }, 'the machine could not be probed')
    }
    this.#arm()
  }

  /** Takes in what was found; true when that is something else than before. */
  #tellChanges(): boolean {
    const before = this.#offered
    this.#offered = this.#offer()
    const changes = findChanges(before, this.#offered)
    if (changes.length > 0) this.#deps.log.info({ changes }, 'the machine offers something else')
    return changes.length > 0
  }

  #tellObstacle(): void {
    const reason = this.#offered.obstacle
    if (reason !== undefined) this.#deps.log.warn({ reason }, 'this machine runs no builds')
  }

  #offer(): Offered {
    const { sandbox, controls } = this.#deps.executor
    const facts = this.#facts
    const images = sandbox.imageProblem === undefined ? imageEnvironments(facts.systems) : []
    return offeredOf({
      facts,
      declared: this.#options.declared,
      custom: this.#custom,
      environments: [...this.#userland.environments, ...images],
      isSecure: controls.isSecure,
      noWalls: noWallsNotice(sandbox),
      vms: this.#vms,
    })
  }

  #show(): Fact[] {
    const [facts, offered, custom] = [this.#facts, this.#offered, this.#custom]
    const vms = this.#options.wantsVms === true ? this.#vms : undefined
    return shownFacts({ facts, offered, custom, macs: networkCards(), vms })
  }

  #arm(): void {
    if (!this.#end.signal.aborted)
      this.#timer = this.#deps.clock.setTimer(LOOK_MS, () => void this.look())
  }

  [Symbol.dispose](): void {
    this.#end.abort()
    this.#timer?.cancel()
  }
}

const NOTICE = 'the configuration of this worker does not fit its machine'

/** Addresses of the cards of this machine, without those of containers and tunnels. */
function networkCards(): string[] {
  const macs = Object.entries(networkInterfaces()).flatMap(([name, addresses = []]) =>
    /^(?:veth|docker|br-|virbr|tun|tap)/.test(name)
      ? []
      : addresses.flatMap(({ internal, mac }) => (internal ? [] : [mac])),
  )
  return [...new Set(macs)].toSorted()
}
