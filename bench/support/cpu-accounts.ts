/** CPU time and quotas by cgroup, which also counts processes that have ended or left their parent. Needs root. */
import {
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  realpathSync,
  rmdirSync,
  writeFileSync,
} from 'node:fs'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { hasCode } from '../../src/base/errors.ts'
import { mean } from '../subject.ts'

const TOP = '/sys/fs/cgroup'
const IS_V1 = existsSync(`${TOP}/cpuacct`)
const USAGE = IS_V1 ? realpathSync(`${TOP}/cpuacct`) : TOP
const QUOTA = IS_V1 ? realpathSync(`${TOP}/cpu`) : TOP
const PERIOD_US = 20_000
/** The accounts count as idle below this share of a core each. */
const IDLE_CPUS = 0.04
const IDLE_SAMPLE_MS = 500
const IDLE_SAMPLES_MAX = 12

let madeCount = 0

export class CpuAccounts<Name extends string> implements Disposable {
  readonly #prefix = `mesh-bench-${process.pid}-${(madeCount += 1)}`
  readonly #names: readonly Name[]
  /** This process's own cgroup, by the mount of each hierarchy in use. */
  readonly #homes = new Map([[USAGE, ownGroupOf('cpuacct')]])

  constructor(names: readonly Name[], { hasQuotas = false } = {}) {
    if (hasQuotas) this.#homes.set(QUOTA, ownGroupOf('cpu'))
    this.#names = names
    for (const name of names)
      for (const top of this.#homes.keys()) mkdirSync(this.#pathOf(top, name))
  }

  /** Moves a process into an account. Its future children are counted there too. */
  move(pid: number, name: Name): void {
    for (const top of this.#homes.keys())
      writeFileSync(join(this.#pathOf(top, name), 'cgroup.procs'), String(pid))
  }

  /** Returns a command prefix that runs the command in an account. */
  within(name: Name): string[] {
    const script = 'echo $$ >"$0/cgroup.procs" && exec "$@"'
    return [...this.#homes.keys()].flatMap((top) => ['sh', '-c', script, this.#pathOf(top, name)])
  }

  /** Sets the quota of an account, or lifts it. Needs `hasQuotas`. */
  limit(name: Name, cpus: number | undefined): void {
    const write = (file: string, value: string | number): void =>
      writeFileSync(join(this.#pathOf(QUOTA, name), file), String(value))
    const quotaUs = cpus && Math.round(cpus * PERIOD_US)
    if (!IS_V1) return write('cpu.max', `${quotaUs ?? 'max'} ${PERIOD_US}`)
    write('cpu.cfs_period_us', PERIOD_US)
    write('cpu.cfs_quota_us', quotaUs ?? -1)
  }

  seconds(name: Name): number {
    const read = (file: string): string =>
      readFileSync(join(this.#pathOf(USAGE, name), file), 'utf8')
    if (IS_V1) return Number(read('cpuacct.usage')) / 1e9
    return Number(/^usage_usec (\d+)$/m.exec(read('cpu.stat'))?.[1]) / 1e6
  }

  /** Waits for work that follows a start or a build, such as the copying of results, so that its CPU time counts there. */
  async untilIdle(): Promise<void> {
    const seconds = (): number => mean(this.#names.map((name) => this.seconds(name)))
    for (let left = IDLE_SAMPLES_MAX; left > 0; left--) {
      const before = seconds()
      await delay(IDLE_SAMPLE_MS)
      if (seconds() - before < (IDLE_CPUS * IDLE_SAMPLE_MS) / 1000) return
    }
  }

  /** Returns the processes of an account, with those in cgroups below it. */
  pids(name: Name): number[] {
    return pidsBelow(this.#pathOf(USAGE, name))
  }

  #pathOf(top: string, name: Name): string {
    return join(top, `${this.#prefix}-${name}`)
  }

  [Symbol.dispose](): void {
    for (const [top, home] of this.#homes)
      for (const name of this.#names) removeGroup(this.#pathOf(top, name), join(top, home))
  }
}

function ownGroupOf(controller: string): string {
  const line = IS_V1 ? new RegExp(`^\\d+:[^:]*\\b${controller}\\b[^:]*:(.*)$`, 'm') : /^0::(.*)$/m
  return line.exec(readFileSync('/proc/self/cgroup', 'utf8'))?.[1] ?? ''
}

function pidsBelow(path: string): number[] {
  try {
    const own = readFileSync(join(path, 'cgroup.procs'), 'utf8').split('\n').filter(Boolean)
    const groups = readdirSync(path, { withFileTypes: true }).filter((entry) => entry.isDirectory())
    return [...own.map(Number), ...groups.flatMap(({ name }) => pidsBelow(join(path, name)))]
  } catch (error) {
    if (hasCode(error, 'ENOENT', 'ENODEV')) return [] // the cgroup was removed
    throw error
  }
}

/** Removes a cgroup with those below it, and moves their processes to `home`. */
function removeGroup(path: string, home: string): void {
  for (const entry of readdirSync(path, { withFileTypes: true }))
    if (entry.isDirectory()) removeGroup(join(path, entry.name), home)
  for (const pid of readFileSync(join(path, 'cgroup.procs'), 'utf8').split('\n').filter(Boolean))
    try {
      writeFileSync(join(home, 'cgroup.procs'), pid)
    } catch (error) {
      if (!hasCode(error, 'ESRCH')) throw error
    }
  try {
    rmdirSync(path)
  } catch (error) {
    // A process that is exiting cannot be moved.
    if (!hasCode(error, 'EBUSY')) throw error
  }
}
