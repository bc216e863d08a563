/** The memory of processes, from /proc/PID/smaps_rollup. */
import { readFile } from 'node:fs/promises'
import { ignoreExitedProcess } from './process-stat.ts'
import { descendantsOf } from './process-tree.ts'
import { bytesIn } from './proc-fields.ts'

/** Returns the proportional set size of a process tree. Mapped files, which the kernel can drop, are excluded on Linux 5.3 and later. */
export async function processTreeMemory(pid: number): Promise<number> {
  let bytes = 0
  for (const one of [pid, ...descendantsOf(pid)]) bytes += await memoryOf(one)
  return bytes
}

async function memoryOf(pid: number): Promise<number> {
  const text = await readFile(`/proc/${pid}/smaps_rollup`, 'utf8').catch(ignoreExitedProcess)
  const held = bytesIn(text, 'Pss_Anon') + bytesIn(text, 'Pss_Shmem')
  return (Number.isNaN(held) ? bytesIn(text, 'Pss') : held) || 0
}
