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
import { numberIn, processesIn, type ControlFiles, type OpenCounters } from './control-files.ts'
import { CONTROLS, type Control, type GroupPlace, type GroupPlaces } from './group-places.ts'

/** One processor's share. The rest of the machine has 100 (version 2) and 1024 (version 1) for each group of its own. */
const WEIGHT_PER_CPU = { 2: 10, 1: 102 } as const
const WEIGHT_RANGE = { 2: [1, 10_000], 1: [2, 262_144] } as const
const QUOTA_PERIOD_US = 100_000
/** Rounds of killing and of removing, 10 ms apart: a group is empty a moment after the end of its last process. */
const ROUNDS_MAX = 200
/** A group that holds more memory without a process, such as files on a tmpfs, serves no other build. */
const HELD_BYTES_MAX = 1024 * 1024

interface GroupLimits {
  readonly memoryBytes: number | undefined
  readonly processesMax: number
}

/** The groups of one build, by what they control. */
export type GroupPaths = Readonly<Partial<Record<Control, GroupPlace>>>

export class BuildGroup {
  readonly at: GroupPaths
  readonly #files: ControlFiles
  /** Each of the build's groups once. */
  readonly paths: readonly string[]
  #isFrozen = false
  #isRemoved = false
  /** Something could not be taken in to where it could be killed. */
  #isPartial = false
  #limits: GroupLimits | undefined
  /** The processors that `setCpus` wrote last; equal ones are not written again. */
  #cpus: { readonly count: number; readonly hard: boolean } | undefined
  /** Reads the processor time of all builds that were in the group. Null where no control group counts it. */
  #cpuCounter: (() => number | undefined) | null | undefined
  #earlierCpuMs = 0
  /** The open files of numbers, by their paths. They are read after each build, and closed with the group. */
  readonly #counters = new Map<string, OpenCounters>()

  /** Of groups that are there already, `open` makes them. */
  constructor(files: ControlFiles, at: GroupPaths) {
    this.#files = files
    this.at = at
    this.paths = [...new Set(CONTROLS.flatMap((control) => at[control]?.path ?? []))]
  }

  /** What was there when the places were found may have been taken away since: then it is done without. */
  static open(
    files: ControlFiles,
    places: GroupPlaces,
    { attempt, limits }: { readonly attempt: string; readonly limits: GroupLimits },
  ): BuildGroup {
    const name = nameOf(attempt)
    const made = new Map<string, boolean>()
    const at: Partial<Record<Control, GroupPlace>> = {}
    for (const control of CONTROLS) {
      const place = places.of[control]
      if (place === undefined) continue
      const path = join(place.path, name)
      if (!made.has(path))
        made.set(
          path,
          tryTo(() => files.make(path)),
        )
      if (made.get(path) === true) at[control] = { version: place.version, path }
    }
    const group = new BuildGroup(files, at)
    group.#limit(limits)
    return group
  }

  has(control: Control): boolean {
    return this.at[control] !== undefined
  }

  /** Takes in a process; those that it begins from now on are in as well. */
  add(pid: number): void {
    // That by which it is killed first: what it begins before it is in there may flee.
    for (const path of this.paths.toReversed()) {
      const isIn = tryTo(() => this.#files.write(join(path, 'cgroup.procs'), `${pid}`))
      if (!isIn && path === this.at.kill?.path) this.#isPartial = true
    }
  }

  /** The first process could not enter this group of the build by itself. */
  missed(path: string): void {
    if (path === this.at.kill?.path) this.#isPartial = true
  }

  /** Whether all that was taken in, and what that began, can be killed by it. */
  get holdsAll(): boolean {
    return this.at.kill !== undefined && !this.#isPartial
  }

  /** How many processors it has a share for; `hard`: and no more than that, though others are idle. */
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

  /** Stops all of its processes where they are, or lets them go on. False where that cannot be done. */
  freeze(isFrozen: boolean): boolean {
    const { freeze } = this.at
    if (freeze === undefined) return false
    const done = setFrozen(this.#files, freeze, isFrozen)
    if (done) this.#isFrozen = isFrozen
    return done
  }

  /** Kills what is in it now. */
  killOnce(): void {
    killGroup(this.#files, this.at)
    if (this.#isFrozen) this.freeze(false)
  }

  /** Kills until nothing is left. Returns how many are left after all. */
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

  /** Processor time of all processes of the build, also of ended ones; undefined where no control group counts it. */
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

  /** Processes that were ended for want of memory. */
  get oomKills(): number {
    const { memory } = this.at
    if (memory === undefined) return 0
    const file = memory.version === 2 ? 'memory.events' : 'memory.oom_control'
    return numberIn(this.#read(memory.path, file), 'oom_kill')
  }

  /** Processes that were not begun for there were too many. */
  get refused(): number {
    const { processes } = this.at
    if (processes === undefined) return 0
    return numberIn(this.#read(processes.path, 'pids.events'), 'max')
  }

  hasLimits({ memoryBytes, processesMax }: GroupLimits): boolean {
    return this.#limits?.processesMax === processesMax && this.#limits.memoryBytes === memoryBytes
  }

  /**
   * Makes the group ready for another build, after one that reached no limit and of which no process is alive. False if
   * the group is frozen, has missed a process, or still holds memory.
   */
  renew(): boolean {
    if (this.#isFrozen || !this.holdsAll || this.memoryHeldBytes > HELD_BYTES_MAX) return false
    this.#earlierCpuMs += this.cpuMs ?? 0
    return true
  }

  /** Once no process of it is alive. */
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

/** What of `memory.stat` cannot be dropped, in versions 2 and 1. */
const HELD = /^(?:anon|shmem|total_rss|total_shmem) (\d+)$/gm

/** Reads milliseconds of processor time from the first of these groups that counts them. */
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
    // Control groups version 1 count it where `cpuacct` is mounted together with `cpu`.
    counter(path, 'cpuacct.usage', /^(\d+)$/m, 1e6),
  ])
  return counters.find((count) => count() !== undefined) ?? null
}

/** Nor may it have more by way of the swap, where that is counted. */
export function limitMemory(
  files: ControlFiles,
  { version, path }: GroupPlace,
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

function setFrozen(files: ControlFiles, { version, path }: GroupPlace, isFrozen: boolean): boolean {
  const [file, text] =
    version === 2
      ? ['cgroup.freeze', isFrozen ? '1' : '0']
      : ['freezer.state', isFrozen ? 'FROZEN' : 'THAWED']
  return tryTo(() => files.write(join(path, file), text))
}

/**
 * Kills all processes in the control groups of one build. Version 1, and version 2 before Linux 5.14, can only list the
 * processes: there the group is frozen first, since a fork bomb starts processes faster than they can be killed.
 */
function killGroup(files: ControlFiles, { freeze, kill }: GroupPaths): void {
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

/** Attempts are named by others: what is no part of a path stays out of it. */
const nameOf = (attempt: string): string => `build-${attempt.replaceAll(/[^\w.-]/g, '_')}`

/** Whether it was done. What the kernel refuses is done without: the build is run all the same. */
function tryTo(act: () => void): boolean {
  try {
    act()
    return true
  } catch (error) {
    if (error instanceof Error && 'code' in error) return false
    throw error
  }
}
