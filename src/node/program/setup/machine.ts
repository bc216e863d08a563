/** Inputs to the setup proposals: machine properties, measurements and the user's answers. */
import type { Isolation } from '../../../wire/jobs/environment.ts'
import type { Role } from '../../../wire/trust/roles.ts'
import type { JobKindName } from './job-kinds.ts'

export interface Disk {
  /** The data directory, which need not exist yet. */
  readonly directory: string
  readonly totalBytes: number
  readonly freeBytes: number
  /** Whether the file system is dedicated to the data directory. */
  readonly isOwn: boolean
}

export interface SetupMachine {
  /** Number of CPUs available to this process. */
  readonly cpus: number
  /** Description of the limit that makes `cpus` lower than the machine's total, if any. */
  readonly cpuLimit?: string
  readonly memoryBytes: number
  readonly memoryLimit?: string
  readonly disk: Disk
  /** The sandbox for hermetic builds; `method` is `none` if no sandbox works. */
  readonly walls: { readonly method: string; readonly reasons: readonly string[] }
  /** Why the machine cannot run VMs, with the packages to install; absent if it can. */
  readonly vmLack?: string | undefined
  /** Evidence that the machine is a workstation, one line each; empty for a server. */
  readonly ownerSigns: readonly string[]
  readonly hasBattery: boolean
  /** The systems that the machine can build for, such as `x86_64-linux`, native first. */
  readonly systems: readonly string[]
}

/** The measured duration of a no-op build. */
interface Start {
  readonly isolation: Isolation
  /** Median duration; absent if the build failed. */
  readonly ms?: number
  readonly error?: string
}

export interface DiskSpeed {
  readonly writeBytesPerS: number
  readonly readBytesPerS: number
  /** Whether reads were measured through the page cache, because direct I/O was unavailable. */
  readonly isReadCached: boolean
  readonly filesPerS: number
  /** Mean duration of a small synced write. */
  readonly syncMs: number
}

export interface MachineMeasurements {
  /** Single-CPU speed relative to the reference machine. */
  readonly speed: number
  /** Throughput relative to one thread, by ascending thread count up to all CPUs. */
  readonly scaling: readonly { readonly threads: number; readonly times: number }[]
  /** CPUs used by other processes just before the measurement. */
  readonly busyCpus: number
  readonly disk: DiskSpeed
  readonly starts: readonly Start[]
}

export type MeshChoice =
  | { readonly kind: 'alone' }
  | { readonly kind: 'new' }
  /** `parents` are multiaddrs. If empty, the addresses in the join token are used. */
  | { readonly kind: 'join'; readonly parents: readonly string[] }
  /** The machine has already joined a mesh, and keeps the roles in its certificate. */
  | { readonly kind: 'member'; readonly roles: readonly Role[] }

/** The user's choices so far, on which the remaining proposals depend. */
export interface WizardAnswers {
  readonly place: MeshChoice
  readonly jobs: JobKindName
  readonly roles?: readonly Role[]
  readonly policy?: string
  readonly cpus?: number
  readonly memoryBytes?: number
}
