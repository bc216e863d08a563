/** Combines all sensors into one reading for the worker policy. */
import type { Clock } from '../../../base/clock.ts'
import type { PolicyName } from '../../config/policy.ts'
import { EMPTY_LOAD_SAMPLE, type MachineLoadSample } from '../../config/machine-load-sample.ts'
import { isOnBattery } from './battery.ts'
import { NonMeshCpuMeter } from './non-mesh-cpu-meter.ts'
import { MachineFiles } from './machine-files.ts'
import { memoryForBuilds, readMemoryPressure } from './memory.ts'
import { pageBytes } from '../../../proc/process-stat.ts'
import { processTreeUsage } from './own-processes.ts'
import { readUserPresence } from './presence.ts'
import { queryLogind, type LogindQuery } from './sessions.ts'

/** Reads the sensors that the policy needs. A missing sensor is not an error. */
export type ReadSensors = (policy: PolicyName) => Promise<MachineLoadSample>

export interface SensorOptions {
  /** Path that contains the host's /proc, /sys, /run and /dev; `/` except in a container. */
  readonly root: string
  readonly ask?: LogindQuery
}

export interface SensorDeps {
  readonly clock: Clock
  /** Returns the PIDs of local builds, which use this node's CPUs but are not its descendants. */
  readonly beside?: () => readonly number[]
}

export function openSensors(
  { clock, beside = () => [] }: SensorDeps,
  { root, ask }: SensorOptions,
): ReadSensors {
  const files = new MachineFiles(root)
  const foreign = new NonMeshCpuMeter(files)
  const bytesPerPage = pageBytes(process.memoryUsage.rss())
  const askOwn = ask ?? (root === '/' ? queryLogind : undefined)
  return async (policy) => {
    if (policy === 'dedicated' || policy === 'disabled') return EMPTY_LOAD_SAMPLE
    const missing: string[] = []
    const presence =
      policy === 'when-idle'
        ? await readUserPresence({ files, ask: askOwn }, clock.wallMs(), missing)
        : EMPTY_LOAD_SAMPLE.presence
    // Read our own usage from /proc, not from the machine root.
    const own = processTreeUsage(process.pid)
    const ticks = new Map([[process.pid, own.cpuTicks]])
    for (const pid of beside()) ticks.set(pid, processTreeUsage(pid).cpuTicks)
    return {
      presence,
      ...foreign.read(ticks, clock.nowMs(), missing),
      memoryStall: readMemoryPressure(files, missing),
      memoryBytes: memoryForBuilds(files, own.residentPages * bytesPerPage, missing),
      isOnBattery: isOnBattery(files),
      missing,
    }
  }
}
