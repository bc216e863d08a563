/** CPU time by cgroup, which also counts processes that have ended or left their parent. Needs root. */
import { existsSync, mkdirSync, readFileSync, rmdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { hasCode } from '../../src/base/errors.ts'

const V1 = '/sys/fs/cgroup/cpuacct'
const V2 = '/sys/fs/cgroup'

export class CpuAccounts<Name extends string> implements Disposable {
  readonly #isV1 = existsSync(V1)
  readonly #top = this.#isV1 ? V1 : V2
  readonly #home: string
  readonly #names: readonly Name[]

  constructor(names: readonly Name[]) {
    const line = this.#isV1 ? /^\d+:[^:]*cpuacct[^:]*:(.*)$/m : /^0::(.*)$/m
    this.#home = join(this.#top, line.exec(readFileSync('/proc/self/cgroup', 'utf8'))?.[1] ?? '')
    this.#names = names
    for (const name of names) mkdirSync(this.#pathOf(name))
  }

  /** Moves a process into an account. Its future children are counted there too. */
  move(pid: number, name: Name): void {
    writeFileSync(join(this.#pathOf(name), 'cgroup.procs'), String(pid))
  }

  /** Returns a command prefix that runs the command in an account. */
  within(name: Name): string[] {
    return ['sh', '-c', 'echo $$ >"$0/cgroup.procs" && exec "$@"', this.#pathOf(name)]
  }

  seconds(name: Name): number {
    const read = (file: string): string => readFileSync(join(this.#pathOf(name), file), 'utf8')
    if (this.#isV1) return Number(read('cpuacct.usage')) / 1e9
    return Number(/^usage_usec (\d+)$/m.exec(read('cpu.stat'))?.[1]) / 1e6
  }

  #pathOf(name: Name): string {
    return join(this.#top, `mesh-bench-${process.pid}-${name}`)
  }

  [Symbol.dispose](): void {
    for (const path of this.#names.map((name) => this.#pathOf(name))) {
      for (const pid of readFileSync(join(path, 'cgroup.procs'), 'utf8')
        .split('\n')
        .filter(Boolean))
        try {
          writeFileSync(join(this.#home, 'cgroup.procs'), pid)
        } catch (error) {
          if (!hasCode(error, 'ESRCH')) throw error
        }
      rmdirSync(path)
    }
  }
}
