/** Measures the memory available to builds, and memory pressure. */
import type { MachineFiles } from './machine-files.ts'
import { bytesIn } from '../../../proc/proc-fields.ts'

/** Memory reserved for other processes (FASTBuild's floor), capped at `LEFT_SHARE` of the total. */
const LEFT_BYTES = 1024 ** 3
const LEFT_SHARE = 1 / 8

/** Returns the memory available to builds, including the `ownBytes` that they use now; undefined if unknown. */
export function memoryForBuilds(
  files: MachineFiles,
  ownBytes: number,
  missing: string[],
): number | undefined {
  const text = files.read('proc/meminfo')
  const available = bytesIn(text, 'MemAvailable')
  const total = bytesIn(text, 'MemTotal')
  if (Number.isNaN(available) || Number.isNaN(total)) {
    missing.push('free memory: /proc/meminfo cannot be read')
    return undefined
  }
  return Math.min(total, available + ownBytes) - Math.min(LEFT_BYTES, total * LEFT_SHARE)
}

/**
 * Returns the fraction of the last ten seconds in which all tasks stalled on memory. CPU and I/O pressure are ignored,
 * since builds cause those themselves.
 */
export function readMemoryPressure(files: MachineFiles, missing: string[]): number | undefined {
  const text = files.read('proc/pressure/memory')
  const percent = /^full avg10=(\d+(?:\.\d+)?)/m.exec(text ?? '')?.[1]
  if (percent === undefined) {
    missing.push('waiting for memory: the kernel keeps no /proc/pressure/memory')
    return undefined
  }
  return Number(percent) / 100
}
