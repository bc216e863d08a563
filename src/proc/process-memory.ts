/** The memory of processes, from /proc/PID/smaps_rollup. */
import { readFile } from 'node:fs/promises'
import { ignoreExitedProcess } from './process-stat.ts'
import { descendantsOf } from './process-tree.ts'

/** Returns the proportional set size of a process tree. Mapped files, which the kernel can drop, are excluded on Linux 5.3 and later. */
export async function processTreeMemory(pid: number): Promise<number> {
  let bytes = 0
  for (const one of [pid, ...descendantsOf(pid)]) bytes += await memoryOf(one)
  return bytes
}

async function memoryOf(pid: number): Promise<number> {
  const text = await readFile(`/proc/${pid}/smaps_rollup`, 'utf8').catch(ignoreExitedProcess)
  const kib = (name: string): number =>
    Number(new RegExp(`^${name}: +(\\d+) kB$`, 'm').exec(text ?? '')?.[1] ?? Number.NaN)
  const held = kib('Pss_Anon') + kib('Pss_Shmem')
  return 1024 * ((Number.isNaN(held) ? kib('Pss') : held) || 0)
}
