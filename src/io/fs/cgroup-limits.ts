/** Reads the limits of this process's cgroups. Tests override `root`. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { ifAccessible } from './if-accessible.ts'

export interface CpuQuota {
  readonly cpus: number
  readonly directory: string
  readonly file: 'cpu.max' | 'cpu.cfs_quota_us'
}

/** Returns the quotas of this process's cgroup and its ancestors. */
export function cpuQuotas(root = '/'): CpuQuota[] {
  return groupDirectories(root, 'cpu').flatMap((directory): CpuQuota[] => {
    const both = readLimit(directory, 'cpu.max')
    const [quota, period] = both ?? [
      readLimit(directory, 'cpu.cfs_quota_us')?.[0],
      readLimit(directory, 'cpu.cfs_period_us')?.[0],
    ]
    if (quota === undefined || period === undefined || quota <= 0 || period <= 0) return []
    return [{ cpus: quota / period, directory, file: both ? 'cpu.max' : 'cpu.cfs_quota_us' }]
  })
}

/** Returns this process's cgroup and its ancestors for one controller, in both v1 and v2. */
export function groupDirectories(root: string, controller: string): string[] {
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
export function readLimit(directory: string, file: string): (number | undefined)[] | undefined {
  const text = ifAccessible(() => readFileSync(join(directory, file), 'utf8'))
  return text
    ?.trim()
    .split(' ')
    .map((word) =>
      /^\d+$/.test(word) && Number.isSafeInteger(Number(word)) ? Number(word) : undefined,
    )
}
