/**
 * All that is known of this machine, found out in one place: what the daemon offers to builds comes from here,
 * and so do `mesh-node guess-env`, `calibrate` and `init`. Two answers to one question cannot differ.
 *
 * `probeOffer` is what a node must know before it offers anything; `probeMachine` has what people want to know
 * besides. Either runs programs for some 100 ms and leaves nothing behind.
 */
import { machine, release } from 'node:os'
import type { DiskSpace } from '../../io/fs/disk-space.ts'
import type { SandboxChoice } from '../executor/executor-protocol.ts'
import { outerIds } from '../sandbox/sandbox-layout.ts'
import { probeAbilities, type Abilities } from './abilities.ts'
import { probeBuildPlace, ranIn } from './build-place.ts'
import { probeCgroups, type Cgroups } from './cgroups.ts'
import { probeEngines, type Engine } from './engines.ts'
import { readDisk, readProcessor } from './hardware.ts'
import type { Ability, Known } from './known.ts'
import { probeKvm, type Kvm } from './kvm.ts'
import { cpusOf, memoryBytesOf, swapBytesOf } from './limits.ts'
import { otherNodes } from './other-nodes.ts'
import { probeAllSystems, systemOfKernel, type NotRunnable, type Runnable } from './systems.ts'
import { readUserland, type Platform } from './userland.ts'

/** What decides about builds. */
export interface OfferFacts {
  readonly kernel: { readonly system: string; readonly release: string }
  /** What `cc` makes programs for; the kernel's system where nothing says so. */
  readonly userland: { readonly system: string; readonly platform: Platform; readonly how: string }
  readonly cpus: Known<number>
  readonly memoryBytes: Known<number>
  /** Of the data directory. */
  readonly disk: Known<DiskSpace>
  /** Whether programs can be executed in the data directory, as builds do. */
  readonly buildPlace: Ability
  /** Data directories of other nodes that run builds on this machine. */
  readonly otherNodes: readonly string[]
  /** Whose programs ran here, native ones first; and whose did not. */
  readonly systems: readonly Runnable[]
  readonly otherSystems: readonly NotRunnable[]
  readonly kvm: Kvm
}

export interface MachineFacts extends OfferFacts, Abilities {
  readonly v: 1
  readonly swapBytes: Known<number>
  readonly cpuModel: Known<string>
  readonly cpuFlags: Known<readonly string[]>
  readonly cgroups: Cgroups
  /** How sealed builds are walled in, and why not more strongly. */
  readonly sandbox: {
    readonly method: SandboxChoice['method']
    readonly reasons: readonly string[]
  }
  /** That are installed, whether or not they answer. */
  readonly engines: readonly Engine[]
}

export interface ProbeOptions {
  /** The data directory, which need not be there yet. */
  readonly data: string
  /** Where trials may make files, and start them; the system's temporary directory where it is left out. */
  readonly directory?: string
  /** The systems that the configuration names, where it does: programs of others are not tried. */
  readonly systems?: readonly string[] | undefined
}

export async function probeOffer({ data, directory, systems }: ProbeOptions): Promise<OfferFacts> {
  const place = directory === undefined ? {} : { directory }
  const kernel = { system: systemOfKernel(machine()), release: release() }
  const { uid } = outerIds()
  const [{ runnable, others }, disk, kvm] = await Promise.all([
    probeAllSystems({ ...place, systems }),
    readDisk(data),
    probeKvm({ uid: uid === process.geteuid?.() ? undefined : uid }),
  ])
  const hasRunThere = directory === data && runnable.some(({ how }) => how === 'native')
  const buildPlace = hasRunThere ? ranIn(data) : await probeBuildPlace(data)
  const userland = readUserland()
  return {
    kernel,
    userland: { ...userland, system: userland.system ?? kernel.system },
    // This look at the machine has an executor of its own, which works in `directory`.
    otherNodes: otherNodes(data).filter((other) => other !== directory),
    cpus: cpusOf(),
    memoryBytes: memoryBytesOf(),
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
    probeOffer(options),
    probeAbilities(place),
    probeCgroups(),
    probeEngines(),
  ])
  const processor = readProcessor()
  return {
    v: 1,
    ...offer,
    ...abilities,
    swapBytes: swapBytesOf(),
    cpuModel: processor.model,
    cpuFlags: processor.flags,
    cgroups,
    sandbox: { method, reasons },
    engines,
  }
}
