/**
 * Measures and limits a build for its whole lifetime: manages its cgroups, samples its memory and disk use, and writes
 * the record by which its processes are found after a crash.
 */
import type { Clock } from '../../base/clock.ts'
import { removeBuildRecord, writeBuildRecord } from '../executor/build-records.ts'
import { BuildLimitPoller } from './build-limit-poller.ts'
import type {
  BuildEnd,
  BuildLimits,
  BuildOutcome,
  BuildSpec,
} from '../executor/executor-protocol.ts'
import type { BuildCgroup } from '../cgroups/build-group.ts'
import type { ExecutorCgroups } from '../cgroups/executor-groups.ts'
import { MemoryMeter } from '../cgroups/memory-meter.ts'
import type { ReusableResourcePool } from '../executor/reusable-resource-pool.ts'

interface BuildMeterDeps {
  readonly clock: Clock
  readonly executorCgroups: ExecutorCgroups
  /** Pool of reusable cgroups. If absent, each build gets new ones. */
  readonly spareGroups?: ReusableResourcePool<BuildCgroup> | undefined
  /** Where each running build's PID and cgroups are saved. Absent if no later process will clean up after a crash. */
  readonly dataDirectory?: string | undefined
}

/** A build's final resource use. `reached` is a limit that was found exceeded only after the build ended. */
type Measured = Pick<BuildOutcome, 'memory' | 'diskBytes' | 'outputBytes'> & {
  readonly reached?: BuildEnd | undefined
}

export class BuildResourceMonitor {
  /** The build's cgroups, which may have no controllers on this machine. */
  readonly cgroup: BuildCgroup
  readonly #deps: BuildMeterDeps
  readonly #spec: BuildSpec
  readonly #meter: MemoryMeter
  readonly #limitPoller: BuildLimitPoller
  #measured: Measured | undefined
  /** Whether all processes of the build start in its cgroups and die with its first process. */
  #isContained = false

  /** Acquires the cgroups. `limits` is called for each sample, and `onEnd` with the first exceeded limit. */
  constructor(
    deps: BuildMeterDeps,
    spec: BuildSpec,
    { limits, onEnd }: { limits: () => BuildLimits; onEnd: (end: BuildEnd) => void },
  ) {
    const { clock, executorCgroups, spareGroups } = deps
    const { attempt, directory, memoryLimitBytes: memoryBytes } = spec
    const { processesMax = executorCgroups.processesMax } = spec
    this.#deps = deps
    this.#spec = spec
    this.cgroup =
      spareGroups?.take((spare) => spare.hasLimits({ memoryBytes, processesMax })) ??
      executorCgroups.open({ attempt, memoryBytes, processesMax })
    this.#meter = new MemoryMeter(clock, this.cgroup, {
      watch: executorCgroups.memoryWatch,
      limitBytes: memoryBytes,
      onOver: () => onEnd({ kind: 'signalled', signal: 'SIGKILL' }),
    })
    this.#limitPoller = new BuildLimitPoller(
      { clock, cgroup: this.cgroup },
      directory,
      () => ({
        ...limits(),
        diskBytes: spec.diskLimitBytes,
        processesMax,
      }),
      onEnd,
    )
  }

  get sampledBytes(): number {
    return this.#meter.sampledBytes
  }

  /** Starts measuring. Unless `isGrouped`, first adds `pid` and its descendants to the cgroups. */
  begin(pid: number): void {
    const { attempt, directory, isolation } = this.#spec
    const { dataDirectory } = this.#deps
    // A sandboxed build dies with the spawner.
    this.#isContained = isolation !== 'host'
    if (dataDirectory !== undefined && !this.#isContained)
      writeBuildRecord(dataDirectory, { attempt, directory, pid, groups: this.cgroup.at })
    this.#meter.start(pid)
    this.#limitPoller.start()
  }

  /**
   * Returns the final measurements; all processes must have exited. `hasEndedItself` is false if the build was killed
   * or never started. Idempotent, and never throws: a measurement error must not fail the build.
   */
  async end({ hasEndedItself }: { readonly hasEndedItself: boolean }): Promise<Measured> {
    if (this.#measured !== undefined) return this.#measured
    const memory = this.#meter.end()
    this.#measured = { memory }
    try {
      const { use, end } = await this.#limitPoller.finish()
      this.#measured = { memory, diskBytes: use.bytes, outputBytes: use.outputBytes, reached: end }
      const { spareGroups } = this.#deps
      // Reuse only cgroups that hit no limit: the kernel never resets its OOM kill and failed fork counters.
      const isUnmarked = hasEndedItself && this.#isContained && end === undefined && !memory.isOut
      if (spareGroups !== undefined && isUnmarked && this.cgroup.renew())
        spareGroups.keep(this.cgroup)
      else await this.cgroup.remove(this.#deps.clock)
      const { dataDirectory } = this.#deps
      if (dataDirectory !== undefined && !this.#isContained)
        removeBuildRecord(dataDirectory, this.#spec.attempt)
    } catch {
      // The directory cannot be read, or the group is not empty: the next start of the node cleans up.
    }
    return this.#measured
  }
}
