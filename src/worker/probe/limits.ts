/** The CPUs and memory available to this process: the machine's, or less if its cgroups have limits. */
import { availableParallelism, totalmem } from 'node:os'
import { join } from 'node:path'
import { readOrEmptySync } from '../../io/fs/read-or-empty.ts'
import { probedProperty, type MachineProperty } from './machine-property.ts'
import { cpuQuotas, groupDirectories, readLimit } from '../../io/fs/cgroup-limits.ts'
import { bytesIn } from '../../proc/proc-fields.ts'

/** Returns the CPU count allowed by the affinity mask and all cgroup quotas, rounded up. Tests override `root`. */
export function probeCpuCount(root = '/'): MachineProperty<number> {
  let cpus = probedProperty(availableParallelism(), 'CPUs that this process may run on')
  for (const quota of cpuQuotas(root)) {
    const share = Math.max(1, Math.ceil(quota.cpus))
    if (share < cpus.value) cpus = probedProperty(share, shown(root, quota.directory, quota.file))
  }
  return cpus
}

export function probeMemoryBytes(root = '/'): MachineProperty<number> {
  let bytes = probedProperty(totalmem(), 'memory of the machine')
  for (const directory of groupDirectories(root, 'memory')) {
    const files = ['memory.max', 'memory.limit_in_bytes']
    for (const file of files) {
      const [limit] = readLimit(directory, file) ?? []
      if (limit !== undefined && limit < bytes.value)
        bytes = probedProperty(limit, shown(root, directory, file))
    }
  }
  return bytes
}

export function probeSwapBytes(root = '/'): MachineProperty<number> {
  const bytes = bytesIn(readOrEmptySync(root, 'proc/meminfo'), 'SwapTotal')
  return probedProperty(bytes || 0, Number.isNaN(bytes) ? 'not in /proc/meminfo' : '/proc/meminfo')
}

/** Returns the file's path as seen from inside `root`. */
function shown(root: string, directory: string, file: string): string {
  const path = join(directory, file)
  return root === '/' ? path : path.slice(join(root, '.').length)
}
