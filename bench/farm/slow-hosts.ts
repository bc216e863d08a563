/**
 * Many slow machines on two cores. Each is a network namespace on a LAN of 1 Gbit/s, pinned to one core, in a cgroup
 * with a CPU quota. The quotas of a core add up to less than the core. Needs root.
 */
import { spawn } from 'node:child_process'
import { join } from 'node:path'
import { buildSync } from 'esbuild'
import { openLan, type Lan } from '../../scripts/lan.ts'
import { CpuAccounts } from '../support/cpu-accounts.ts'

const CORES = 2
const CORE_SHARE = 0.95

export interface SlowHost {
  readonly name: string
  readonly address: string
  /** The command prefix that enters the host. */
  readonly within: readonly string[]
  cpuSeconds(): number
  /** Kills all processes of the host. */
  crash(): void
}

/** Writes slow-timers.ts for a speed into a directory, and returns the option of Node that preloads it. */
export function slowTimersOf(speed: number, directory: string): string {
  const outfile = join(directory, 'slow-timers.cjs')
  const entryPoints = [join(import.meta.dirname, 'slow-timers.ts')]
  buildSync({ entryPoints, outfile, format: 'cjs', define: { HOST_SPEED: String(speed) } })
  return `--require=${outfile}`
}

export class SlowHosts implements Disposable {
  /** The share of a core that each host gets. An elapsed time multiplied by it is that of hosts with a whole core. */
  readonly speed: number
  readonly laptop: SlowHost
  /** The build machine that also runs the root or the scheduler. */
  readonly first: SlowHost
  readonly machines: readonly SlowHost[]
  readonly #stack = new DisposableStack()
  readonly #accounts: CpuAccounts<string>

  constructor(machineCount: number) {
    const nameOf = (at: number): string => (at === 0 ? 'laptop' : `w${at}`)
    const names = Array.from({ length: machineCount + 1 }, (_, at) => nameOf(at))
    this.speed = CORE_SHARE / Math.ceil(names.length / CORES)
    const lan: Lan = this.#stack.use(openLan({ hosts: names.length, mbitPerS: 1000 }))
    this.#accounts = this.#stack.use(new CpuAccounts(names, { hasQuotas: true }))
    const hostAt = (at: number): SlowHost => ({
      name: nameOf(at),
      address: lan.address(at),
      // The laptop and the root get the core with fewer hosts, where they wait less for their turn.
      within: [
        ...this.#accounts.within(nameOf(at)),
        ...['taskset', '-c', at < Math.max(2, Math.floor(names.length / CORES)) ? '1' : '0'],
        ...lan.at(at),
      ],
      cpuSeconds: () => this.#accounts.seconds(nameOf(at)),
      crash: () => lan.signal(at, 'SIGKILL'),
    })
    // Without a quota, mesh would take the hosts of one core for one machine.
    for (const name of names) this.#accounts.limit(name, CORES)
    this.laptop = hostAt(0)
    this.first = hostAt(1)
    this.machines = names.slice(1).map((_, at) => hostAt(at + 1))
    this.#stack.defer(() => names.forEach((_, at) => lan.signal(at, 'SIGKILL')))
  }

  untilIdle(): Promise<void> {
    return this.#accounts.untilIdle()
  }

  /** Applies the quotas until the result is disposed. `factors` scales those of single hosts, by name. */
  slowDown(factors: Readonly<Record<string, number>> = {}): Disposable {
    const stack = new DisposableStack()
    // A hardware thread is faster while its sibling rests, which would favour a tool that leaves hosts idle.
    for (let core = 0; core < CORES; core += 1) {
      const filler = [
        '-c',
        String(core),
        'chrt',
        '--idle',
        '0',
        'sh',
        '-c',
        'while kill -0 $PPID; do :; done',
      ]
      stack.adopt(spawn('taskset', filler, { stdio: 'ignore' }), (child) => void child.kill())
    }
    for (const { name } of [this.laptop, ...this.machines]) {
      this.#accounts.limit(name, this.speed * (factors[name] ?? 1))
      stack.defer(() => this.#accounts.limit(name, CORES))
    }
    return stack
  }

  [Symbol.dispose](): void {
    this.#stack.dispose()
  }
}
