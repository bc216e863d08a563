/** Identifies the CPUs that this process runs on. Processes with equal ids compete for them. */
import { hash } from 'node:crypto'
import { readFileSync, statSync } from 'node:fs'
import { cpuQuotas } from './cgroup-limits.ts'

let id: string | undefined

/** A container with a CPU quota counts as a machine of its own. */
export function machineId(): string {
  const sources = (): unknown[] => [
    readFileSync('/proc/sys/kernel/random/boot_id', 'utf8'),
    /^Cpus_allowed_list:.*/m.exec(readFileSync('/proc/self/status', 'utf8'))?.[0],
    cpuQuotas().map(({ directory }) => statSync(directory).ino),
  ]
  return (id ??= hash('sha256', JSON.stringify(sources())).slice(0, 16))
}
