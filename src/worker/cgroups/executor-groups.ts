/**
 * The cgroups of one executor. They limit all its builds together, so that builds never take the resources that the
 * daemon and the rest of the machine need, whatever they declared.
 */
import { readFileSync, statSync } from 'node:fs'
import { basename, dirname, join } from 'node:path'
import type { Clock } from '../../base/clock.ts'
import { sha256 } from '../../wire/core/digest.ts'
import { liveStatOf, statOf } from '../../proc/process-stat.ts'
import { probeCpuCount, probeMemoryBytes } from '../probe/limits.ts'
import { BuildCgroup, limitMemory, type CgroupPaths } from './build-group.ts'
import { MemoryWatchdog } from './memory-watch.ts'
import { kernelControlFiles, type ControlFiles } from './control-files.ts'
import {
  CGROUP_CONTROLS,
  findParentCgroups,
  parentCgroupPaths,
  removeEmptyCgroups,
  type CgroupControl,
  type CgroupLocation,
  type ParentCgroups,
} from './parent-cgroups.ts'

/** A build's limit of processes and threads, per CPU. Bounded by `PROCESSES_MAX` and 1/4 of the kernel's limit. */
const PROCESSES_PER_CPU = 512
const PROCESSES_MAX = { least: 2048, most: 8192 } as const
/** Bounds of the memory that is withheld from builds, which is 1/16 of the total. */
const RESERVE_BYTES = { least: 256 * 2 ** 20, most: 2 * 2 ** 30 } as const
/** Memory withheld from builds when their limit is enforced only by polling, which reacts late. */
export const WATCHED_RESERVE_BYTES = 2 ** 30

export interface ExecutorCgroups {
  readonly parentCgroups: ParentCgroups
  readonly processesMax: number
  /** The memory of all builds together at which one is killed. */
  readonly memoryBytesMax: number
  /** Enforces memory limits for builds whose cgroup cannot. */
  readonly memoryWatch: MemoryWatchdog
  open(options: {
    readonly attempt: string
    readonly memoryBytes: number | undefined
    readonly processesMax: number | undefined
  }): BuildCgroup
  /** Kills the processes left by an earlier executor of this data directory. Returns the number of survivors. */
  endLeft(clock: Clock): Promise<number>
  /** Removes the executor's cgroups. All builds must have ended. */
  close(): void
}

/** Creates the executor's cgroups. `directory` is the data directory, used by one executor at a time. Tests override `root`. */
export function openExecutorCgroups(
  directory: string,
  files: ControlFiles = kernelControlFiles,
  root = '/',
): ExecutorCgroups {
  const prefix = prefixOf(directory)
  const name = `${prefix}${process.pid}`
  const parentCgroups = findParentCgroups(files, {
    self: process.pid,
    daemon: process.ppid,
    name,
    parentOf: (pid) => statOf(pid)?.parent,
  })
  const machineMax = Math.min(
    kernelNumber('/proc/sys/kernel/pid_max'),
    kernelNumber('/proc/sys/kernel/threads-max'),
  )
  const wanted = PROCESSES_PER_CPU * probeCpuCount(root).value
  const processesMax = Math.min(
    Math.max(PROCESSES_MAX.least, Math.min(PROCESSES_MAX.most, wanted)),
    Math.max(64, Math.floor(machineMax / 4)),
  )
  const { memory, processes } = parentCgroups.of
  // Node's own figure is that of the daemon's leaf, which has no limit.
  const totalBytes = probeMemoryBytes(root).value
  const watchedBytes = memoryBut(totalBytes, WATCHED_RESERVE_BYTES)
  const memoryBytesMax =
    memory === undefined ? watchedBytes : memoryBut(totalBytes, reserveOf(totalBytes))
  if (memory !== undefined) limitMemory(files, memory, memoryBytesMax)
  if (processes !== undefined && Number.isFinite(machineMax))
    limitProcesses(files, processes, Math.floor((machineMax * 3) / 4))
  return {
    parentCgroups,
    processesMax,
    memoryBytesMax,
    memoryWatch: new MemoryWatchdog(watchedBytes),
    open: ({ attempt, memoryBytes, processesMax: own }) =>
      BuildCgroup.open(files, parentCgroups, {
        attempt,
        limits: { memoryBytes, processesMax: own ?? processesMax },
      }),
    async endLeft(clock) {
      let left = 0
      const { mine, dead } = findLeft(files, parentCgroups, prefix)
      for (const each of mine) {
        const at = pathsNamed(files, parentCgroups, each)
        for (const build of new Set(
          Object.values(at).flatMap(({ path }) => files.groupsIn(path)),
        )) {
          const cgroup = new BuildCgroup(files, below(files, at, build))
          left += await cgroup.kill(clock)
          await cgroup.remove(clock)
        }
      }
      const ours = new Set(parentCgroupPaths(parentCgroups).map((path) => basename(path)))
      for (const each of [...mine, ...dead].filter((one) => !ours.has(one)))
        for (const path of parentCgroupPaths(parentCgroups))
          removeEmptyCgroups(files, join(dirname(path), each))
      return left
    },
    close() {
      for (const path of parentCgroupPaths(parentCgroups)) removeEmptyCgroups(files, path)
    },
  }
}

/** Returns a cgroup name prefix unique to the directory, even if several containers use the same path. */
function prefixOf(directory: string): string {
  const { dev, ino } = statSync(directory)
  return `mesh-${sha256(`${dev} ${ino} ${directory}`).slice(0, 16)}-`
}

/**
 * Finds leftover sibling cgroups: `mine` belong to this data directory, and `dead` to exited executors of other
 * directories, which may never restart to clean up.
 */
function findLeft(
  files: ControlFiles,
  parentCgroups: ParentCgroups,
  prefix: string,
): { mine: string[]; dead: string[] } {
  const names = new Set(
    parentCgroupPaths(parentCgroups).flatMap((path) => files.groupsIn(dirname(path))),
  )
  return {
    mine: [...names].filter((name) => name.startsWith(prefix)),
    dead: [...names].filter((name) => {
      const pid = /^mesh-[0-9a-f]{16}-(\d+)$/.exec(name)?.[1]
      return pid !== undefined && !name.startsWith(prefix) && liveStatOf(Number(pid)) === undefined
    }),
  }
}

/** Returns the siblings of this executor's cgroups that are called `name`. */
function pathsNamed(files: ControlFiles, parentCgroups: ParentCgroups, name: string): CgroupPaths {
  const at: Partial<Record<CgroupControl, CgroupLocation>> = {}
  for (const control of CGROUP_CONTROLS) {
    const place = parentCgroups.of[control]
    if (place !== undefined && files.groupsIn(dirname(place.path)).includes(name))
      at[control] = { version: place.version, path: join(dirname(place.path), name) }
  }
  return at
}

function below(files: ControlFiles, parent: CgroupPaths, name: string): CgroupPaths {
  const at: Partial<Record<CgroupControl, CgroupLocation>> = {}
  for (const control of CGROUP_CONTROLS) {
    const place = parent[control]
    if (place !== undefined && files.groupsIn(place.path).includes(name))
      at[control] = { version: place.version, path: join(place.path, name) }
  }
  return at
}

function limitProcesses(files: ControlFiles, { path }: CgroupLocation, max: number): void {
  try {
    files.write(join(path, 'pids.max'), `${max}`)
  } catch {
    // The shared limit could not be set, but each build still has its own.
  }
}

/** Memory that stays free for everything that is not a build. */
const reserveOf = (totalBytes: number): number =>
  Math.min(RESERVE_BYTES.most, Math.max(RESERVE_BYTES.least, totalBytes / 16))

/** The total less the reserve, but at least half. */
const memoryBut = (totalBytes: number, reserveBytes: number): number =>
  Math.floor(Math.max(totalBytes / 2, totalBytes - reserveBytes))

function kernelNumber(path: string): number {
  try {
    return Number(readFileSync(path, 'utf8'))
  } catch {
    return Number.POSITIVE_INFINITY
  }
}
