/** How many CPUs, how much memory and how large a disk a guest gets. Pure. */
import type { BuildSpec } from '../executor/executor.ts'

const MIB = 1024 * 1024
const GIB = 1024 * MIB
/** Maximum CPUs of a guest. More would need extra QEMU devices. */
const CPUS_MAX = 255
/** Default memory per CPU for a build that declares none, capped at the worker's own ratio. */
const MEMORY_PER_CPU_BYTES = 2 * GIB
const MEMORY_BYTES_MIN = 512 * MIB
/** A guest's kernel takes memory for itself: a fixed part, some for each CPU, and a share for its page tables. */
const KERNEL_BYTES = 160 * MIB
const KERNEL_BYTES_PER_CPU = 2 * MIB
const KERNEL_SHARE = 1 / 32
const DISK_BYTES_MAX = 4096 * GIB
/** The disk is larger than the limit by its inode tables and a margin, so a build exceeds its limit before a write fails. */
const DISK_FACTOR = 1.15
const DISK_MARGIN_BYTES = 64 * MIB

/** Returns the host memory that a guest needs, including QEMU, its launcher and their page tables. */
export const hostMemoryForGuest = ({ memoryBytes }: GuestSize): number =>
  Math.ceil(memoryBytes * (1 + 1 / 64)) + 384 * MIB
/** Host disk use per byte of output. Outputs briefly exist twice: in the guest's disk, and unpacked. */
export const HOST_BYTES_PER_DISK_BYTE = 1 + DISK_FACTOR

/** The size of a VM. Guests with the same size and kernel start from the same snapshot. */
export interface GuestSize {
  readonly cpus: number
  readonly memoryBytes: number
}

export function guestSizeOf(
  { jobs = 1, memoryLimitBytes, guest }: Pick<BuildSpec, 'jobs' | 'memoryLimitBytes' | 'guest'>,
  worker: GuestSize,
): GuestSize {
  const cpus = Math.min(jobs, CPUS_MAX)
  const shareBytes = cpus * Math.min(MEMORY_PER_CPU_BYTES, worker.memoryBytes / worker.cpus)
  const withKernel = (bytes: number): number =>
    bytes * (1 + KERNEL_SHARE) + KERNEL_BYTES + cpus * KERNEL_BYTES_PER_CPU
  const memoryBytes =
    memoryLimitBytes === undefined
      ? Math.max(
          rounded(shareBytes, Math.floor),
          rounded(withKernel(guest?.reservedBytes ?? 0), Math.ceil),
        )
      : rounded(withKernel(memoryLimitBytes), Math.ceil)
  return { cpus, memoryBytes }
}

/** Rounds memory to one of four sizes per doubling, so that few snapshots serve all jobs. */
function rounded(bytes: number, round: (steps: number) => number): number {
  if (bytes <= MEMORY_BYTES_MIN) return MEMORY_BYTES_MIN
  const stepBytes = 2 ** Math.floor(Math.log2(bytes)) / 4
  return round(bytes / stepBytes) * stepBytes
}

export interface GuestDiskSize {
  readonly limitBytes: number
  readonly sizeBytes: number
}

export function guestDiskSizeOf({
  diskLimitBytes = DISK_BYTES_MAX,
}: Pick<BuildSpec, 'diskLimitBytes'>): GuestDiskSize {
  const limitBytes = Math.min(diskLimitBytes, DISK_BYTES_MAX)
  return {
    limitBytes,
    sizeBytes: Math.ceil((limitBytes * DISK_FACTOR + DISK_MARGIN_BYTES) / MIB) * MIB,
  }
}
