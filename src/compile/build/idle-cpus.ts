/**
 * Tells whether this process has an idle CPU. On a whole machine, the run queue says so at once. With a cgroup quota or
 * a subset of the CPUs, as in a container, that queue is mostly of strangers, so the use of the own share is measured.
 */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Clock } from '../../base/clock.ts'
import { cpuQuotas, type CpuQuota } from '../../io/fs/cgroup-limits.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import { allowedCpusIn } from '../../proc/proc-fields.ts'
import { TICKS_PER_SECOND } from '../../proc/process-stat.ts'

/** A sample covers at least two usual periods of a quota. An older one says nothing about the present. */
const SAMPLE_MS = { min: 200, max: 2_000 }
const LIMITS_KEPT_MS = 5_000
/** A CPU counts as idle if this share of it is unused. */
const IDLE_SHARE = 0.5

/** A bound on this process's CPU time, and a counter of all use within that bound. */
interface Limit {
  readonly cpus: number
  readonly usedMs: () => number
}

export class IdleCpus {
  readonly #clock: Clock
  readonly #root: string
  #limit: Limit | undefined
  #limitsAtMs = -Infinity
  #machineCpus = 1
  #sample: { readonly atMs: number; readonly usedMs: number } | undefined
  #wasIdle = true

  /** Tests override `root`. */
  constructor(clock: Clock, root = '/') {
    this.#clock = clock
    this.#root = root
  }

  /** A share that has not been measured lately counts as idle. */
  hasOne(): boolean {
    const nowMs = this.#clock.nowMs()
    const ms = nowMs - (this.#sample?.atMs ?? -Infinity)
    if (ms >= SAMPLE_MS.min) {
      const { cpus = 0, usedMs } = this.#limit ?? {}
      const busyCpus = ((usedMs?.() ?? 0) - (this.#sample?.usedMs ?? 0)) / ms
      this.#wasIdle = ms > SAMPLE_MS.max || cpus - busyCpus >= IDLE_SHARE * Math.min(1, cpus)
      if (nowMs - this.#limitsAtMs >= LIMITS_KEPT_MS) this.#readLimits(nowMs)
      this.#sample = { atMs: nowMs, usedMs: this.#limit?.usedMs() ?? 0 }
    }
    if (this.#limit !== undefined) return this.#wasIdle
    // The count includes this thread.
    return (
      Number.parseInt(textOf(join(this.#root, 'proc/loadavg')).split(' ')[3] ?? '', 10) <=
      this.#machineCpus
    )
  }

  /** Drops the measurement. Call when a compile has ended, whose CPU time is in it. */
  forget(): void {
    this.#sample = undefined
  }

  #readLimits(nowMs: number): void {
    const share = cpuShareOf(this.#root)
    this.#limit = share.isWhole ? undefined : share
    this.#machineCpus = share.cpus
    this.#limitsAtMs = nowMs
  }
}

/** Returns the narrowest bound on this process's CPU time. Tests override `root`. */
export function cpuShareOf(root = '/'): Limit & { readonly isWhole?: boolean } {
  const cpuTimes = (): { readonly cpu: number; readonly usedMs: number }[] =>
    Array.from(
      textOf(join(root, 'proc/stat')).matchAll(/^cpu(\d+) (\d+) (\d+) (\d+)/gm),
      ([, cpu, ...ticks]) => ({
        cpu: Number(cpu),
        usedMs: (1000 * ticks.reduce((sum, one) => sum + Number(one), 0)) / TICKS_PER_SECOND,
      }),
    )
  const allowed = new Set(allowedCpusIn(textOf(join(root, 'proc/self/status'))))
  const isOwn = ({ cpu }: { readonly cpu: number }): boolean => allowed.has(cpu)
  const all = cpuTimes()
  const cpus = all.filter(isOwn).length
  const [quota] = cpuQuotas(root).toSorted((a, b) => a.cpus - b.cpus)
  if (quota !== undefined && quota.cpus < cpus)
    return { cpus: quota.cpus, usedMs: () => usedMsIn(quota) }
  return {
    cpus: Math.max(1, cpus),
    isWhole: cpus === all.length,
    usedMs: () =>
      cpuTimes()
        .filter(isOwn)
        .reduce((sum, { usedMs }) => sum + usedMs, 0),
  }
}

const textOf = (path: string): string => ifAccessible(() => readFileSync(path, 'utf8')) ?? ''

function usedMsIn({ directory, file }: CpuQuota): number {
  if (file === 'cpu.max')
    return Number(/^usage_usec (\d+)$/m.exec(textOf(`${directory}/cpu.stat`))?.[1] ?? 0) / 1000
  // In cgroup v1, the controller that counts may have a hierarchy of its own.
  const counting = directory.replace(/\/cgroup\/cpu(?=\/|$)/, '/cgroup/cpuacct')
  return Number(textOf(`${counting}/cpuacct.usage`)) / 1e6
}
