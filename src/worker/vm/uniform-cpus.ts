/**
 * Chooses CPUs of one type on Arm machines that have several (big.LITTLE). KVM refuses registers that QEMU has read on
 * another type, so a guest fails at random if QEMU moves between them.
 */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import { allowedCpusIn } from '../../proc/proc-fields.ts'

/** Returns the allowed CPUs of the type with the highest total capacity; none if there is only one type. */
export function selectSameTypeCpus(root = '/'): number[] {
  const read = (path: string): string =>
    ifAccessible(() => readFileSync(join(root, path), 'utf8')) ?? ''
  const ofCpu = (cpu: number, name: string): string =>
    read(`sys/devices/system/cpu/cpu${cpu}/${name}`)
  const allowed = allowedCpusIn(read('proc/self/status'))
  const types = Map.groupBy(allowed, (cpu) => ofCpu(cpu, 'regs/identification/midr_el1'))
  // Ignore CPUs of unknown type: offline and non-Arm CPUs have no midr_el1 file.
  types.delete('')
  const capacityOf = (cpus: readonly number[]): number =>
    cpus.reduce((sum, cpu) => sum + (Number(ofCpu(cpu, 'cpu_capacity')) || 1), 0)
  const [best = []] = [...types.values()].toSorted((a, b) => capacityOf(b) - capacityOf(a))
  return types.size > 1 ? best : []
}
