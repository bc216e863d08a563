/**
 * Measures and limits a build from before its start until no process of it is alive: has its control groups, reads its
 * memory and its disk use, and writes the record by which its processes are found if this process is killed.
 */
import { writeFileSync } from 'node:fs'
import type { Clock } from '../../base/clock.ts'
import { hasCode } from '../../base/errors.ts'
import { removeBuildRecord, writeBuildRecord } from '../executor/build-records.ts'
import { BuildWatch } from './build-watch.ts'
import type {
  BuildEnd,
  BuildLimits,
  BuildOutcome,
  BuildSpec,
} from '../executor/executor-protocol.ts'
import type { BuildGroup } from '../cgroups/build-group.ts'
import type { ExecutorGroups } from '../cgroups/executor-groups.ts'
import { MemoryMeter } from '../cgroups/memory-meter.ts'
import type { Spares } from '../executor/spares.ts'
import { descendantsOf } from '../../proc/process-tree.ts'

interface BuildMeterDeps {
  readonly clock: Clock
  readonly groups: ExecutorGroups
  /** Absent where each build gets new groups. */
  readonly spareGroups?: Spares<BuildGroup> | undefined
  /** For the records of builds; absent where no later process ends leftovers. */
  readonly dataDirectory?: string | undefined
}

/** `reached` is a limit that was found to be exceeded only at the end. */
type Measured = Pick<BuildOutcome, 'memory' | 'diskBytes'> & {
  readonly reached?: BuildEnd | undefined
}

export class BuildMeter {
  /** Has the controls that this machine offers, which may be none. */
  readonly group: BuildGroup
  readonly #deps: BuildMeterDeps
  readonly #spec: BuildSpec
  readonly #meter: MemoryMeter
  readonly #watch: BuildWatch
  #measured: Measured | undefined
  /** All processes of the build were in its groups from their start, and end with its first one. */
  #isContained = false

  /** Gets the control groups. `limits` is called at each reading; `onEnd` with the first limit that is exceeded. */
  constructor(
    deps: BuildMeterDeps,
    spec: BuildSpec,
    { limits, onEnd }: { limits: () => BuildLimits; onEnd: (end: BuildEnd) => void },
  ) {
    const { clock, groups, spareGroups } = deps
    const { attempt, directory, memoryLimitBytes: memoryBytes } = spec
    const { processesMax = groups.processesMax } = spec
    this.#deps = deps
    this.#spec = spec
    this.group =
      spareGroups?.take((spare) => spare.hasLimits({ memoryBytes, processesMax })) ??
      groups.open({ attempt, memoryBytes, processesMax })
    this.#meter = new MemoryMeter(clock, this.group, {
      watch: groups.memoryWatch,
      limitBytes: memoryBytes,
      onOver: () => onEnd({ kind: 'signalled', signal: 'SIGKILL' }),
    })
    this.#watch = new BuildWatch(
      { clock, group: this.group },
      directory,
      () => ({
        ...limits(),
        diskBytes: spec.diskLimitBytes,
        processesMax,
      }),
      onEnd,
    )
  }

  /** Starts to measure. Adds the first process and those that it started to the control groups, unless they are there. */
  begin(pid: number, { isGrouped }: { readonly isGrouped: boolean }): void {
    const { attempt, directory, isolation } = this.#spec
    if (!isGrouped) this.#add(pid)
    const { dataDirectory } = this.#deps
    // A sealed build that the spawner has started dies with the spawner.
    this.#isContained = isGrouped && isolation !== 'host'
    if (dataDirectory !== undefined && !this.#isContained)
      writeBuildRecord(dataDirectory, { attempt, directory, pid, groups: this.group.at })
    this.#meter.start(pid)
    this.#watch.start()
  }

  #add(pid: number): void {
    preferToEnd(pid)
    // Processes that were started before their parent was in the group are added until there are no new ones; later
    // ones are in it from their start.
    const known = new Set<number>()
    for (let found = [pid]; found.length > 0;) {
      for (const each of found) this.group.add(each)
      for (const each of found) known.add(each)
      found = descendantsOf(pid).filter((each) => !known.has(each))
    }
  }

  /**
   * To be called when no process of the build is alive; `hasEndedItself` is false for a build that was killed or did not
   * start. Idempotent. Never throws: a build is not lost for its figures.
   */
  async end({ hasEndedItself }: { readonly hasEndedItself: boolean }): Promise<Measured> {
    if (this.#measured !== undefined) return this.#measured
    const memory = this.#meter.end()
    this.#measured = { memory }
    try {
      const { use, end } = await this.#watch.finish()
      this.#measured = { memory, diskBytes: use.bytes, reached: end }
      const { spareGroups } = this.#deps
      // The kernel never resets its counts of killed and refused processes.
      const isUnmarked = hasEndedItself && this.#isContained && end === undefined && !memory.isOut
      if (spareGroups !== undefined && isUnmarked && this.group.renew())
        spareGroups.keep(this.group)
      else await this.group.remove(this.#deps.clock)
      const { dataDirectory } = this.#deps
      if (dataDirectory !== undefined && !this.#isContained)
        removeBuildRecord(dataDirectory, this.#spec.attempt)
    } catch {
      // The directory cannot be read, or the group is not empty: the next start of the node cleans up.
    }
    return this.#measured
  }
}

/** Has the kernel kill a build rather than the daemon when memory runs out. */
function preferToEnd(pid: number): void {
  try {
    writeFileSync(`/proc/${pid}/oom_score_adj`, '500')
  } catch (error) {
    if (!hasCode(error, 'ENOENT', 'ESRCH', 'EACCES', 'EPERM')) throw error
  }
}
