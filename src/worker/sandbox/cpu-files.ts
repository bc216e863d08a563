/**
 * The files below /sys that a build in an image sees: the numbers and the topology of the CPUs. They are copies, so the
 * build learns nothing that /proc/cpuinfo does not show.
 */
import { readdirSync, readFileSync } from 'node:fs'
import { ifAccessible } from '../../io/fs/if-accessible.ts'

const CPU_DIRECTORY = 'devices/system/cpu'
const LISTS = ['online', 'possible', 'present']
/** What lscpu and the usual libraries read to count cores and sockets. */
const TOPOLOGY = [
  'core_id',
  'physical_package_id',
  'core_siblings',
  'core_siblings_list',
  'thread_siblings',
  'thread_siblings_list',
]

/** Returns the contents of this machine's files, by their paths below /sys. */
export function readCpuFiles(): Record<string, string> {
  const cpus = (ifAccessible(() => readdirSync(`/sys/${CPU_DIRECTORY}`)) ?? []).filter((name) =>
    /^cpu\d+$/.test(name),
  )
  const ofCpus = cpus.flatMap((cpu) => TOPOLOGY.map((name) => `${cpu}/topology/${name}`))
  const files: Record<string, string> = {}
  for (const name of [...LISTS, 'offline', 'kernel_max', ...ofCpus]) {
    const path = `${CPU_DIRECTORY}/${name}`
    const content = ifAccessible(() => readFileSync(`/sys/${path}`, 'utf8'))
    if (content !== undefined) files[path] = content
  }
  return files
}

/** Like `readCpuFiles`, for a virtual machine with this many CPUs. */
export const guestCpuFiles = (cpuCount: number): Record<string, string> =>
  Object.fromEntries(
    LISTS.map((name) => [`${CPU_DIRECTORY}/${name}`, cpuCount > 1 ? `0-${cpuCount - 1}\n` : '0\n']),
  )
