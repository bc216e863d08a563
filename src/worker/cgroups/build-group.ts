/**
 * The cgroups of one build: one per hierarchy with a controller, all with the same processes. They are named after the
 * build that they were created for, and may be reused.
 *
 * Memory and process count are hard limits. CPU is a weight, and a quota only on request, so that a build is not
 * throttled on an otherwise idle machine.
 */
import { join } from 'node:path'
import { sleep, type Clock } from '../../base/clock.ts'
import { hasCode } from '../../base/errors.ts'
import { killProcess } from '../../proc/signal-processes.ts'
import {
  counterValue,
  processesIn,
  type ControlFiles,
  type CounterFileHandle,
} from './control-files.ts'
import {
  CGROUP_CONTROLS,
  type CgroupControl,
  type CgroupLocation,
  type ParentCgroups,
} from './parent-cgroups.ts'

/** CPU weight per allotted CPU, by cgroup version. Other cgroups default to 100 (v2) or 1024 (v1). */
const WEIGHT_PER_CPU = { 2: 10, 1: 102 } as const
const WEIGHT_RANGE = { 2: [1, 10_000], 1: [2, 262_144] } as const
const QUOTA_PERIOD_US = 100_000
/** Maximum tries, 10 ms apart, to kill or remove a cgroup. It empties shortly after its last process exits. */
const ROUNDS_MAX = 200
/** An empty cgroup that holds more memory than this, for example in a tmpfs, is not reused. */
const HELD_BYTES_MAX = 1024 * 1024

interface GroupLimits {
  readonly memoryBytes: number | undefined
  readonly processesMax: number
}

export type CgroupPaths = Readonly<Partial<Record<CgroupControl, CgroupLocation>>>

export class BuildCgroup {
  readonly at: CgroupPaths
  readonly #files: ControlFiles
  readonly paths: readonly string[]
  #isFrozen = false
  #isRemoved = false
  /** Whether a process failed to join the cgroup that is used to kill the build. */
  #isPartial = false
  #limits: GroupLimits | undefined
  /** The last values that `setCpus` wrote, to skip redundant writes. */
  #cpus: { readonly count: number; readonly hard: boolean } | undefined
  /** Reads the total CPU time of all builds that used the cgroup. Null without CPU accounting. */
  #cpuCounter: (() => number | undefined) | null | undefined
  #earlierCpuMs = 0
  /** Open counter files by path. They are read after each build, and closed when the cgroup is removed. */
  readonly #counters = new Map<string, CounterFileHandle>()

  /** Wraps existing cgroups. Use `open` to create them. */
  constructor(files: ControlFiles, at: CgroupPaths) {
    this.#files = files
    this.at = at
    this.paths = [...new Set(CGROUP_CONTROLS.flatMap((control) => at[control]?.path ?? []))]
  }

  /** Creates the cgroups of an attempt. Skips controllers that have become unavailable. */
  static open(
    files: ControlFiles,
    parentCgroups: ParentCgroups,
    { attempt, limits }: { readonly attempt: string; readonly limits: GroupLimits },
  ): BuildCgroup {
    const name = nameOf(attempt)
    const made = new Map<string, boolean>()
    const at: Partial<Record<CgroupControl, CgroupLocation>> = {}
    for (const control of CGROUP_CONTROLS) {
      const place = parentCgroups.of[control]
      if (place === undefined) continue
      const path = join(place.path, name)
      if (!made.has(path))
        made.set(
          path,
          tryTo(() => files.make(path)),
        )
      if (made.get(path) === true) at[control] = { version: place.version, path }
    }
    const cgroup = new BuildCgroup(files, at)
    cgroup.#limit(limits)
    return cgroup
  }

  has(control: CgroupControl): boolean {
    return this.at[control] !== undefined
  }

  /** Records that the build's first process failed to join the cgroup at `path`. */
  missed(path: string): void {
    if (path === this.at.kill?.path) this.#isPartial = true
  }

  /** Whether killing the cgroup reaches all processes of the build. */
  get holdsAll(): boolean {
    return this.at.kill !== undefined && !this.#isPartial
  }

  /** Sets the weight for `cpus` CPUs. `hard` also sets a quota, which applies even if other CPUs are idle. */
  setCpus(cpus: number, { hard }: { readonly hard: boolean }): void {
    const { cpu } = this.at
    if (cpu === undefined || (this.#cpus?.count === cpus && this.#cpus.hard === hard)) return
    this.#cpus = { count: cpus, hard }
    const { version, path } = cpu
    const [least, most] = WEIGHT_RANGE[version]
    const weight = Math.min(most, Math.max(least, Math.round(cpus * WEIGHT_PER_CPU[version])))
    const quotaUs = Math.max(1000, Math.round(cpus * QUOTA_PERIOD_US))
    if (version === 2) {
      this.#write(path, 'cpu.weight', `${weight}`)
      this.#write(path, 'cpu.max', `${hard ? quotaUs : 'max'} ${QUOTA_PERIOD_US}`)
    } else {
      this.#write(path, 'cpu.shares', `${weight}`)
      this.#write(path, 'cpu.cfs_quota_us', `${hard ? quotaUs : -1}`)
    }
  }

  /** Freezes or thaws all processes. Returns false if that is not possible. */
  freeze(isFrozen: boolean): boolean {
    const { freeze } = this.at
    if (freeze === undefined) return false
    const done = setFrozen(this.#files, freeze, isFrozen)
    if (done) this.#isFrozen = isFrozen
    return done
  }

  /** Kills the processes that are currently in the cgroup. */
  killOnce(): void {
    killGroup(this.#files, this.at)
    if (this.#isFrozen) this.freeze(false)
  }

  /** Kills repeatedly until the cgroup is empty. Returns the number of surviving processes. */
  async kill(clock: Clock): Promise<number> {
    const { kill } = this.at
    if (kill === undefined) return 0
    for (let round = 0; ; round += 1) {
      const left = processesIn(this.#files, kill.path).length
      if (left === 0 || round === ROUNDS_MAX) return left
      this.killOnce()
      await sleep(clock, 10)
    }
  }

  /** CPU time of the build, including exited processes. Undefined without CPU accounting. */
  get cpuMs(): number | undefined {
    if (this.#cpuCounter === undefined)
      this.#cpuCounter = cpuCounterOf((path, name) => this.#read(path, name), this.paths)
    const countedMs = this.#cpuCounter?.()
    return countedMs === undefined ? undefined : countedMs - this.#earlierCpuMs
  }

  get memoryHeldBytes(): number {
    const { memory } = this.at
    if (memory === undefined) return 0
    const text = this.#read(memory.path, 'memory.stat')
    return [...(text ?? '').matchAll(HELD)].reduce((sum, [, bytes]) => sum + Number(bytes), 0)
  }

  get oomKills(): number {
    const { memory } = this.at
    if (memory === undefined) return 0
    const file = memory.version === 2 ? 'memory.events' : 'memory.oom_control'
    return counterValue(this.#read(memory.path, file), 'oom_kill')
  }

  /** Number of forks that failed because of the process limit. */
  get refused(): number {
    const { processes } = this.at
    if (processes === undefined) return 0
    return counterValue(this.#read(processes.path, 'pids.events'), 'max')
  }

  hasLimits({ memoryBytes, processesMax }: GroupLimits): boolean {
    return this.#limits?.processesMax === processesMax && this.#limits.memoryBytes === memoryBytes
  }

  /**
   * Prepares the cgroup for reuse after a build that hit no limit and has fully exited. Returns false if the cgroup is
   * frozen, has missed a process, or still holds memory.
   */
  renew(): boolean {
    if (this.#isFrozen || !this.holdsAll || this.memoryHeldBytes > HELD_BYTES_MAX) return false
    this.#earlierCpuMs += this.cpuMs ?? 0
    return true
  }

  /** Removes the cgroups. All their processes must have exited. */
  async remove(clock: Clock): Promise<void> {
    this.#isRemoved = true
    for (const counters of this.#counters.values()) counters[Symbol.dispose]()
    this.#counters.clear()
    for (const path of this.paths) await removeGroup(clock, this.#files, path)
  }

  #limit({ memoryBytes, processesMax }: GroupLimits): void {
    this.#limits = { memoryBytes, processesMax }
    const { memory, processes } = this.at
    if (processes !== undefined) this.#write(processes.path, 'pids.max', `${processesMax}`)
    if (memory === undefined || memoryBytes === undefined) return
    limitMemory(this.#files, memory, memoryBytes)
  }

  #read(group: string, name: string): string | undefined {
    if (this.#isRemoved) return undefined
    const path = `${group}/${name}`
    const counters = this.#counters.get(path) ?? this.#files.open(path)
    if (counters !== undefined) this.#counters.set(path, counters)
    return counters?.read()
  }

  #write(path: string, name: string, text: string): boolean {
    return tryTo(() => this.#files.write(join(path, name), text))
  }
}

/** Matches the unreclaimable memory in `memory.stat` of cgroup v2 and v1. */
const HELD = /^(?:anon|shmem|total_rss|total_shmem) (\d+)$/gm

/** Returns a reader of CPU time in milliseconds, from the first cgroup in `paths` that accounts for it. */
function cpuCounterOf(
  read: (group: string, name: string) => string | undefined,
  paths: readonly string[],
): (() => number | undefined) | null {
  const counter = (path: string, name: string, number: RegExp, perMs: number) => () => {
    const count = number.exec(read(path, name) ?? '')?.[1]
    return count === undefined ? undefined : Number(count) / perMs
  }
  const counters = paths.flatMap((path) => [
    counter(path, 'cpu.stat', /^usage_usec (\d+)$/m, 1000),
    // cgroup v1 has this file if `cpuacct` is mounted together with `cpu`.
    counter(path, 'cpuacct.usage', /^(\d+)$/m, 1e6),
  ])
  return counters.find((count) => count() !== undefined) ?? null
}

/** Sets a cgroup's memory limit, which includes swap if swap accounting is enabled. */
export function limitMemory(
  files: ControlFiles,
  { version, path }: CgroupLocation,
  bytes: number,
): void {
  const write = (name: string, value: number): boolean =>
    tryTo(() => files.write(join(path, name), `${value}`))
  if (version === 2) {
    write('memory.max', bytes)
    write('memory.swap.max', 0)
  } else {
    write('memory.limit_in_bytes', bytes)
    write('memory.memsw.limit_in_bytes', bytes)
  }
}

function setFrozen(
  files: ControlFiles,
  { version, path }: CgroupLocation,
  isFrozen: boolean,
): boolean {
  const [file, text] =
    version === 2
      ? ['cgroup.freeze', isFrozen ? '1' : '0']
      : ['freezer.state', isFrozen ? 'FROZEN' : 'THAWED']
  return tryTo(() => files.write(join(path, file), text))
}

/**
 * Kills all processes in a build's cgroups. Without `cgroup.kill` (v1, or Linux before 5.14) the cgroup is frozen
 * first, because a fork bomb starts processes faster than they can be killed.
 */
function killGroup(files: ControlFiles, { freeze, kill }: CgroupPaths): void {
  if (kill === undefined) return
  if (kill.version === 2 && tryTo(() => files.write(join(kill.path, 'cgroup.kill'), '1'))) return
  const isStopped = freeze !== undefined && setFrozen(files, freeze, true)
  processesIn(files, kill.path).forEach(killProcess)
  if (isStopped) setFrozen(files, freeze, false)
}

async function removeGroup(clock: Clock, files: ControlFiles, path: string): Promise<void> {
  for (let left = ROUNDS_MAX; left > 0; left -= 1) {
    try {
      files.remove(path)
      return
    } catch (error) {
      if (hasCode(error, 'ENOENT')) return
      if (!hasCode(error, 'EBUSY')) throw error
      await sleep(clock, 10)
    }
  }
}

/** Returns the cgroup name of an attempt. Attempt IDs come from other nodes, so they are sanitized. */
const nameOf = (attempt: string): string => `build-${attempt.replaceAll(/[^\w.-]/g, '_')}`

/** Runs `act` and returns false on a system error. Cgroups are best effort: the build runs regardless. */
function tryTo(act: () => void): boolean {
  try {
    act()
    return true
  } catch (error) {
    if (error instanceof Error && 'code' in error) return false
    throw error
  }
}
