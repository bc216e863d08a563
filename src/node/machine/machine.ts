/**
 * Tracks the resources and environments that this machine offers to builds. It is probed at startup, every ten minutes
 * and on SIGHUP, since emulators or memory may be added. Package changes are checked every ten seconds, so that a build
 * with a new compiler is not attributed to the old one.
 */
import { localUserOf } from '../trust/caller-authenticator.ts'
import { networkInterfaces } from 'node:os'
import { join } from 'node:path'
import type { Logger } from 'pino'
import type { BackgroundTask, BackgroundTasks } from '../../base/background-tasks.ts'
import type { Clock } from '../../base/clock.ts'
import { messageOf } from '../../base/errors.ts'
import type { Executor } from '../../worker/executor/executor.ts'
import {
  openHostEnvironment,
  type RefreshableHostEnvironment,
} from '../../worker/host/host-environment.ts'
import { imageEnvironments } from '../../worker/inputs/image-root.ts'
import { collectCustomFacts, type CustomFacts } from '../../worker/probe/custom-facts.ts'
import { probeBuildCapabilities, type BuildCapabilities } from '../../worker/probe/machine-facts.ts'
import { findColocatedNodes } from '../../worker/probe/other-nodes.ts'
import { noImagesNotice, noSandboxNotice } from '../../worker/probe/no-sandbox.ts'
import {
  offeredResourcesOf,
  type DeclaredResources,
  type OfferedResources,
} from '../../worker/probe/offered.ts'
import type { RunnableSystem } from '../../worker/probe/systems.ts'
import type { FeatureProbeResult } from '../../worker/probe/machine-property.ts'
import type { GuestVmSupport } from '../../worker/probe/vm-offer.ts'
import { diskSpaceSync } from '../../io/fs/disk-space.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { Environment } from '../../wire/jobs/environment.ts'
import type { MachineFact } from '../../wire/machines/machine-fact.ts'
import type { Resources } from '../../wire/work/work-messages.ts'
import type { Config } from '../config/config.ts'
import { describeMachine } from './machine-view.ts'
import { findChanges } from './machine-changes.ts'

const LOOK_MS = 10 * 60_000
/** Minimum interval between checks for other nodes on this machine, which scan all processes. */
const NODES_MS = 60_000
/** Interval between checks for package changes. */
const PROGRAMS_MS = 10_000

export interface MachineDeps {
  /** Returns the size of the cached blobs, which give way to a build. */
  readonly freeableBytes?: () => number
  readonly clock: Clock
  readonly log: Logger
  readonly tasks: BackgroundTasks
  readonly executor: Executor
}

/** The results of the initial machine probe, which starts before the worker opens. */
export interface InitialProbe {
  readonly facts: Promise<BuildCapabilities>
  readonly userland: Promise<RefreshableHostEnvironment>
}

/** Starts the initial probe, to overlap with the rest of startup. Its errors surface in `Machine.open`. */
export function startInitialProbe(
  { data, systems }: Config,
  executor: Promise<Executor>,
): InitialProbe {
  const facts = probeBuildCapabilities({ data, directory: data, systems })
  const sandbox = executor.then((opened) => opened.sandbox)
  const userland = openHostEnvironment({ directory: data, sandbox })
  void Promise.allSettled([facts, sandbox, userland])
  return { facts, userland }
}

export interface MachineOptions {
  readonly data: string
  /** A probe already in progress. If absent, `Machine.open` starts one. */
  readonly initialProbe?: InitialProbe | undefined
  readonly declared: DeclaredResources
  /** Programs of the operator that print facts about the machine. */
  readonly factPaths: readonly string[]
  /** Whether the operator has enabled virtual machines. */
  readonly wantsVms?: boolean
}

/** The settings that limit what the machine offers. They may change while the node runs. */
export function machineOptions(config: Config): Omit<MachineOptions, 'data' | 'initialProbe'> {
  const { cpus, memoryBytes, features, systems, facts } = config
  const isVmOnly = config.isolation === 'vm'
  const ownUser = config.isolation === 'host' ? undefined : localUserOf(config.name)
  const declared = { cpus, memoryBytes, features, systems, isVmOnly, ownUser }
  return { declared, factPaths: facts, wantsVms: config.vm.isWanted }
}

/** Probes the machine; tests pass one with fixed results. */
export type ProbeMachineResources = (options: {
  readonly data: string
  readonly directory: string
  readonly systems: readonly string[] | undefined
}) => Promise<BuildCapabilities>

export class Machine implements Disposable {
  readonly #deps: MachineDeps
  readonly #probe: ProbeMachineResources
  readonly #userland: RefreshableHostEnvironment
  readonly #end = new AbortController()
  #options: MachineOptions
  #facts: BuildCapabilities
  #custom: CustomFacts
  #offered: OfferedResources
  #vms: readonly GuestVmSupport[] = []
  /** Cached machine properties, which are read for each message to the parent. */
  #shown: readonly MachineFact[]
  #diskBytes = 0
  #nodesAtMs = -Infinity
  #programsAtMs: number
  #task: BackgroundTask | undefined
  /** The running probe. `#next` is one queued probe, shared by all callers that arrive meanwhile. */
  #looking: Promise<void> | undefined
  #next: Promise<void> | undefined
  #onChange: () => void = () => undefined

  private constructor(
    deps: MachineDeps,
    options: MachineOptions,
    found: {
      probe: ProbeMachineResources
      userland: RefreshableHostEnvironment
      facts: BuildCapabilities
      custom: CustomFacts
    },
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
    this.#setFreeDisk(this.#offered.diskBytes)
  }

  static async open(
    deps: MachineDeps,
    options: MachineOptions,
    probe: ProbeMachineResources = probeBuildCapabilities,
    openUserland: typeof openHostEnvironment = openHostEnvironment,
  ): Promise<Machine> {
    const { data, declared, initialProbe } = options
    const [userland, facts, custom] = await Promise.all([
      initialProbe?.userland ?? openUserland({ directory: data, sandbox: deps.executor.sandbox }),
      initialProbe?.facts ?? probe({ data, directory: data, systems: declared.systems }),
      collectCustomFacts(deps.executor, {
        paths: options.factPaths,
        directory: join(data, 'facts'),
        signal: new AbortController().signal,
      }),
    ])
    const machine = new Machine(deps, options, { probe, userland, facts, custom })
    for (const notice of machine.offered.notices) deps.log.warn({ notice }, NOTICE)
    machine.#tellObstacle()
    machine.#task = deps.tasks.start('machine-probe', () => machine.#lookInTurn(), {
      afterMs: LOOK_MS,
      everyMs: LOOK_MS,
      backoff: { firstMs: PROGRAMS_MS, maxMs: LOOK_MS },
    })
    return machine
  }

  /** Registers a listener that is called after each successful probe. */
  follow(listener: () => void): void {
    this.#onChange = listener
  }

  get offered(): OfferedResources {
    return this.#offered
  }
  /** The whole machine's resources, before the worker policy is applied. */
  get capacity(): Resources {
    const { cpus, memoryBytes } = this.#offered
    return { cpus: cpus.value, memoryBytes: memoryBytes.value, diskBytes: this.#diskBytes }
  }
  get systems(): readonly RunnableSystem[] {
    return this.#offered.systems
  }
  get environments(): readonly Environment[] {
    return this.#offered.environments
  }
  /** Whether builds in the sandbox may use KVM. */
  get kvm(): FeatureProbeResult {
    return this.#facts.kvm.sandbox
  }
  /** Machine properties for `mesh nodes show`. */
  get facts(): readonly MachineFact[] {
    return this.#shown
  }

  probeTool(name: string, path?: string): Promise<Digest | null> {
    return this.#userland.probeTool(name, path)
  }

  /** Updates the environments that this machine offers with the VM test results so far. */
  offerVms(vms: readonly GuestVmSupport[]): void {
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

  /** Probes the machine. Resolves after a probe that started no earlier than this call. Never rejects. */
  look(): Promise<void> {
    // The machine offers what the last successful probe found, while the task retries.
    return this.#lookInTurn().catch(() => this.#task?.wake())
  }

  #lookInTurn(): Promise<void> {
    if (this.#looking === undefined) {
      this.#looking = this.#look().finally(() => {
        this.#looking = undefined
      })
      return this.#looking
    }
    this.#next ??= Promise.allSettled([this.#looking]).then(() => {
      this.#next = undefined
      return this.#lookInTurn()
    })
    return this.#next
  }

  /** Reads the free space of the disk, which changes more often than the rest. */
  lookAtDisk(): void {
    const { data } = this.#options
    try {
      this.#setFreeDisk(diskSpaceSync(data).freeBytes)
    } catch (error) {
      const reason = messageOf(error)
      this.#deps.log.warn({ path: data, reason }, 'free disk space could not be read')
    }
  }

  #setFreeDisk(freeBytes: number): void {
    this.#diskBytes = freeBytes + (this.#deps.freeableBytes?.() ?? 0)
  }

  /** Checks whether other nodes that shared this machine have exited. Rate-limited. */
  lookAtNodes(): void {
    const before = this.#facts.otherNodes
    const nowMs = this.#deps.clock.nowMs()
    if (before.length === 0 || nowMs - this.#nodesAtMs < NODES_MS) return
    this.#nodesAtMs = nowMs
    const there = findColocatedNodes(this.#options.data)
    const remaining = before.filter((node) => there.includes(node))
    if (remaining.length === before.length) return
    this.#facts = { ...this.#facts, otherNodes: remaining }
    this.#offered = this.#offer()
    this.#shown = this.#show()
    this.#onChange()
  }

  /** Rehashes the base programs if packages have changed, and returns whether it did. Rate-limited. */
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
      // A package upgrade is probably in progress.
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
    const [facts, custom] = await Promise.all([
      this.#probe({ data, directory: data, systems: declared.systems }),
      collectCustomFacts(executor, { paths: factPaths, directory: join(data, 'facts'), signal }),
      this.#userland.look(),
    ])
    this.#facts = facts
    this.#custom = custom
    const before = this.#offered
    this.#tellChanges()
    this.#shown = this.#show()
    this.#setFreeDisk(this.#offered.diskBytes)
    for (const notice of this.#offered.notices)
      if (!before.notices.includes(notice)) log.warn({ notice }, NOTICE)
    if (this.#offered.obstacle !== before.obstacle) this.#tellObstacle()
    this.#onChange()
  }

  /** Recomputes the resources that this machine offers, and logs changes. Returns whether there were any. */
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

  #offer(): OfferedResources {
    const { sandbox, cgroupSupport } = this.#deps.executor
    const facts = this.#facts
    const images = sandbox.imageProblem === undefined ? imageEnvironments(facts.systems) : []
    return offeredResourcesOf({
      facts,
      declared: this.#options.declared,
      custom: this.#custom,
      environments: [...this.#userland.environments, ...images],
      isSecure: cgroupSupport.isSecure,
      noWalls: noSandboxNotice(sandbox) ?? noImagesNotice(sandbox, this.#options.data),
      vms: this.#vms,
    })
  }

  #show(): MachineFact[] {
    const [facts, offered, custom] = [this.#facts, this.#offered, this.#custom]
    const vms = this.#options.wantsVms === true ? this.#vms : undefined
    return describeMachine({ facts, offered, custom, macs: networkCards(), vms })
  }

  [Symbol.dispose](): void {
    this.#end.abort()
    this.#task?.stop()
  }
}

const NOTICE = 'the configuration of this worker does not fit its machine'

/** Returns this machine's MAC addresses, excluding container and tunnel interfaces. */
function networkCards(): string[] {
  const macs = Object.entries(networkInterfaces()).flatMap(([name, addresses = []]) =>
    /^(?:veth|docker|br-|virbr|tun|tap)/.test(name)
      ? []
      : addresses.flatMap(({ internal, mac }) => (internal ? [] : [mac])),
  )
  return [...new Set(macs)].toSorted()
}
