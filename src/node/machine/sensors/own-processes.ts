/**
 * Measures the resource usage of the daemon's process tree, including exited children.
 *
 * Builds in a PID namespace cannot leave the tree. An unsandboxed build can start a daemon that does; its usage counts
 * as foreign load until it is killed with its build.
 */
import { statsOfTree } from '../../../proc/process-tree.ts'

/** Maximum number of processes inspected; the rest count as load from other programs. */
const PROCESSES_MAX = 4096

export interface ProcessTreeUsage {
  /** CPU time of all processes, including exited children. */
  readonly cpuTicks: number
  /** Resident memory of all processes except the root of the tree. */
  readonly residentPages: number
}

/** Returns the usage of `pid` and its descendants. Costs a few reads per process. */
export function processTreeUsage(pid: number, proc = '/proc'): ProcessTreeUsage {
  let cpuTicks = 0
  let residentPages = 0
  for (const stat of statsOfTree(pid, PROCESSES_MAX, proc)) {
    cpuTicks += stat.cpuTicks
    if (stat.pid !== pid) residentPages += stat.residentPages
  }
  return { cpuTicks, residentPages }
}
