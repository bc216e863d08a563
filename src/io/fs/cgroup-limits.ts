/** Reads the limits of this process's cgroups. Tests override `root`. */
import { readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { ifAccessible } from './if-accessible.ts'
import { findHierarchies } from './cgroup-hierarchies.ts'
import { readOrEmptySync } from './read-or-empty.ts'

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
  for (const { version, controllers, own, top } of findHierarchies((path) =>
    readOrEmptySync(root, path),
  )) {
    if (version === 1 && !controllers.includes(controller)) continue
    for (let group = own; group !== top; group = dirname(group)) directories.push(join(root, group))
    directories.push(join(root, top))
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
