/** Measures CPU usage by other processes: total busy time minus this node's own. */
import type { MachineLoadSample } from '../../config/machine-load-sample.ts'
import type { MachineFiles } from './machine-files.ts'
import { TICKS_PER_SECOND } from '../../../proc/process-stat.ts'

/** Minimum time between compared readings, since CPU time has a resolution of 10 ms. */
const APART_MS_MIN = 500

/** Cumulative CPU ticks of this node's process trees, by root PID. */
export type MeshCpuTicksByPid = ReadonlyMap<number, number>

export class NonMeshCpuMeter {
  readonly #files: MachineFiles
  #before:
    | { readonly busy: number; readonly own: MeshCpuTicksByPid; readonly atMs: number }
    | undefined
  #cpus: number | 'soon' = 'soon'

  constructor(files: MachineFiles) {
    this.#files = files
  }

  read(
    own: MeshCpuTicksByPid,
    nowMs: number,
    missing: string[],
  ): Pick<MachineLoadSample, 'cpus' | 'foreignCpus'> {
    const text = this.#files.read('proc/stat')
    const busy = busyTicksOf(text)
    if (text === undefined || busy === undefined) {
      missing.push('CPU usage: /proc/stat cannot be read')
      return { cpus: undefined, foreignCpus: undefined }
    }
    const before = this.#before
    if (before === undefined || nowMs - before.atMs >= APART_MS_MIN) {
      this.#before = { busy, own, atMs: nowMs }
      if (before !== undefined) {
        const ticks = Math.max(0, busy - before.busy - usedSince(before.own, own))
        this.#cpus = ticks / TICKS_PER_SECOND / ((nowMs - before.atMs) / 1000)
      }
    }
    return { cpus: text.match(/^cpu\d+ /gm)?.length, foreignCpus: this.#cpus }
  }
}

/** Sums the ticks used by the process trees that appear in both readings. */
function usedSince(before: MeshCpuTicksByPid, now: MeshCpuTicksByPid): number {
  let ticks = 0
  for (const [pid, used] of now) ticks += Math.max(0, used - (before.get(pid) ?? used))
  return ticks
}

/** Sums user, nice, system, irq and softirq time. Steal time is not load on this machine. */
function busyTicksOf(text: string | undefined): number | undefined {
  const words = /^cpu +([\d ]+)$/m
    .exec(text ?? '')?.[1]
    ?.split(' ')
    .map(Number)
  if (words === undefined) return undefined
  return [0, 1, 2, 5, 6].reduce((sum, at) => sum + (words[at] ?? 0), 0)
}
