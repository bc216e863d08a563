/**
 * The single source of machine facts for the daemon and for `mesh-node guess-env`, `calibrate` and `init`.
 *
 * `probeBuildCapabilities` finds what a node needs to know to accept builds; `probeMachine` adds details for display. Each runs
 * programs for a few hundred milliseconds and leaves no files behind.
 */
import { machine, release } from 'node:os'
import type { DiskSpace } from '../../io/fs/disk-space.ts'
import type { SandboxChoice } from '../executor/executor-protocol.ts'
import { buildUserIds } from '../sandbox/sandbox-layout.ts'
import { probeIsolationSupport, type IsolationSupport } from './abilities.ts'
import { probeBuildDirectory, execAllowedResult } from './build-directory.ts'
import { probeCgroups, type CgroupProbeResult } from './cgroups.ts'
import { probeContainerEngines, type ContainerEngine } from './engines.ts'
import { probeDiskSpace, readCpuDescription } from './hardware.ts'
import type { FeatureProbeResult, MachineProperty } from './machine-property.ts'
import { probeKvm, type KvmSupport } from './kvm.ts'
import { probeCpuCount, probeMemoryBytes, probeSwapBytes } from './limits.ts'
import { findColocatedNodes } from './other-nodes.ts'
import {
  probeAllSystems,
  systemOfKernel,
  type UnrunnableSystem,
  type RunnableSystem,
} from './systems.ts'
import { readUserland, type HostPlatform } from './userland.ts'

export interface BuildCapabilities {
  readonly kernel: { readonly system: string; readonly release: string }
  /** The system that `cc` compiles for. Defaults to the kernel's if it cannot be detected. */
  readonly userland: {
    readonly system: string
    readonly platform: HostPlatform
    readonly how: string
  }
  readonly cpus: MachineProperty<number>
  readonly memoryBytes: MachineProperty<number>
  /** Disk space of the data directory's file system. */
  readonly disk: MachineProperty<DiskSpace>
  /** Whether programs can be executed in the data directory, as builds do. */
  readonly buildPlace: FeatureProbeResult
  /** Data directories of other nodes that run builds on this machine. */
  readonly otherNodes: readonly string[]
  /** The systems whose test program ran here, native ones first. `otherSystems` lists the rest. */
  readonly systems: readonly RunnableSystem[]
  readonly otherSystems: readonly UnrunnableSystem[]
  readonly kvm: KvmSupport
}

export interface MachineFacts extends BuildCapabilities, IsolationSupport {
  readonly v: 1
  readonly swapBytes: MachineProperty<number>
  readonly cpuModel: MachineProperty<string>
  readonly cpuFlags: MachineProperty<readonly string[]>
  readonly cgroups: CgroupProbeResult
  /** Whether there is a sandbox, and why not. */
  readonly sandbox: {
    readonly method: SandboxChoice['method']
    readonly reasons: readonly string[]
  }
  /** Installed container engines, working or not. */
  readonly engines: readonly ContainerEngine[]
}

export interface ProbeOptions {
  /** The data directory, which need not be there yet. */
  readonly data: string
  /** Directory in which probes may create and run files. Defaults to the system's temporary directory. */
  readonly directory?: string
  /** If set, only these systems are probed. */
  readonly systems?: readonly string[] | undefined
}

export async function probeBuildCapabilities({
  data,
  directory,
  systems,
}: ProbeOptions): Promise<BuildCapabilities> {
  const place = directory === undefined ? {} : { directory }
  const kernel = { system: systemOfKernel(machine()), release: release() }
  const { uid } = buildUserIds()
  const [{ runnable, others }, disk, kvm] = await Promise.all([
    probeAllSystems({ ...place, systems }),
    probeDiskSpace(data),
    probeKvm({ uid: uid === process.geteuid?.() ? undefined : uid }),
  ])
  const hasRunThere = directory === data && runnable.some(({ how }) => how === 'native')
  const buildPlace = hasRunThere ? execAllowedResult(data) : await probeBuildDirectory(data)
  const userland = readUserland()
  return {
    kernel,
    userland: { ...userland, system: userland.system ?? kernel.system },
    otherNodes: findColocatedNodes(data),
    cpus: probeCpuCount(),
    memoryBytes: probeMemoryBytes(),
    disk,
    buildPlace,
    systems: runnable,
    otherSystems: others,
    kvm,
  }
}

export async function probeMachine(
  options: ProbeOptions & { readonly sandbox: Pick<SandboxChoice, 'method' | 'reasons'> },
): Promise<MachineFacts> {
  const { method, reasons } = options.sandbox
  const place = options.directory === undefined ? {} : { directory: options.directory }
  const [offer, abilities, cgroups, engines] = await Promise.all([
    probeBuildCapabilities(options),
    probeIsolationSupport(place),
    probeCgroups(),
    probeContainerEngines(),
  ])
  const processor = readCpuDescription()
  return {
    v: 1,
    ...offer,
    ...abilities,
    swapBytes: probeSwapBytes(),
    cpuModel: processor.model,
    cpuFlags: processor.flags,
    cgroups,
    sandbox: { method, reasons },
    engines,
  }
}
