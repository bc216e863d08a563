/** The CPUs and memory available to this process: the machine's, or less if its cgroups have limits. */
import { readFileSync } from 'node:fs'
import { availableParallelism, totalmem } from 'node:os'
import { join } from 'node:path'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import { probedProperty, type MachineProperty } from './machine-property.ts'

/** Returns the CPU count allowed by the affinity mask and all cgroup quotas, rounded up. Tests override `root`. */
export function probeCpuCount(root = '/'): MachineProperty<number> {
  let cpus = probedProperty(availableParallelism(), 'CPUs that this process may run on')
  for (const directory of groupDirectories(root, 'cpu')) {
    const both = readLimit(directory, 'cpu.max')
    const [quota, period] = both ?? [
      readLimit(directory, 'cpu.cfs_quota_us')?.[0],
      readLimit(directory, 'cpu.cfs_period_us')?.[0],
    ]
    if (quota === undefined || period === undefined || quota <= 0 || period <= 0) continue
    const share = Math.max(1, Math.ceil(quota / period))
    if (share < cpus.value)
      cpus = probedProperty(
        share,
        shown(root, directory, both === undefined ? 'cpu.cfs_quota_us' : 'cpu.max'),
      )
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
  const text = ifAccessible(() => readFileSync(join(root, 'proc/meminfo'), 'utf8'))
  const kib = /^SwapTotal: +(\d+) kB$/m.exec(text ?? '')?.[1]
  return probedProperty(
    1024 * Number(kib ?? 0),
    kib === undefined ? 'not in /proc/meminfo' : '/proc/meminfo',
  )
}

/** Returns the file's path as seen from inside `root`. */
function shown(root: string, directory: string, file: string): string {
  const path = join(directory, file)
  return root === '/' ? path : path.slice(join(root, '.').length)
}

/** Returns this process's cgroup and its ancestors for one controller, in both v1 and v2. */
function groupDirectories(root: string, controller: string): string[] {
  const directories: string[] = []
  const text = ifAccessible(() => readFileSync(join(root, 'proc/self/cgroup'), 'utf8'))
  for (const line of (text ?? '').split('\n')) {
    const [, id, controllers = '', path = ''] = /^(\d+):([^:]*):(.*)$/.exec(line) ?? []
    if (id === undefined || (controllers !== '' && !controllers.split(',').includes(controller)))
      continue
    // Always include the mount's root, which in a container may be this process's own cgroup.
    const mounts =
      controllers === ''
        ? ['sys/fs/cgroup', 'sys/fs/cgroup/unified']
        : [`sys/fs/cgroup/${controllers}`, `sys/fs/cgroup/${controller}`]
    for (const mount of mounts)
      for (let group = path; ; group = group.slice(0, group.lastIndexOf('/'))) {
        directories.push(join(root, mount, group))
        if (group === '' || group === '/') break
      }
  }
  return directories
}

/** Parses a limit file, if it exists. `max` and values over 2^53 mean no limit, and become undefined. */
function readLimit(directory: string, file: string): (number | undefined)[] | undefined {
  const text = ifAccessible(() => readFileSync(join(directory, file), 'utf8'))
  return text
    ?.trim()
    .split(' ')
    .map((word) =>
      /^\d+$/.test(word) && Number.isSafeInteger(Number(word)) ? Number(word) : undefined,
    )
}
