/**
 * Measures the loss in job throughput and API responses while a hostile member floods the root. Everything shares one
 * machine, so the baseline is a process that uses as much CPU time as the flood but sends nothing.
 */
import { execFileSync, fork, type ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { z } from 'zod'
import { lastJson, openCluster, type Cluster, type Daemon } from '../../scripts/cluster.ts'
import { startSmallMesh } from '../../scripts/small-mesh.ts'
import { RequestView } from '../../src/wire/api/api.ts'
import { FLOODS } from '../../test/hostile/floods.ts'
import { askDaemon } from '../support/daemon-api.ts'
import { PROGRAMS } from '../../test/support/programs.ts'
import { independentGraph } from '../jobs/independent-graph.ts'
import { ownCpuSeconds, residentBytes } from '../support/processes.ts'
import { figure, median, sized, type Figures, type Subject } from '../subject.ts'

/** More jobs than can finish during one measurement. */
const JOBS = sized(5_000, 20)
const TURN_MS = sized(4_000, 100)
const TURNS = { quick: 3, long: 15 }
/** Delay before each measurement, in which the flood uses up its burst allowance. */
const SETTLE_MS = sized(3_000, 0)

/** Throughput per second. */
interface Rates {
  readonly jobs: number
  readonly answers: number
}

/** The legitimate workload. */
class Good {
  readonly #cluster: Cluster
  readonly #root: Daemon
  readonly #dev: Daemon
  #request = ''

  constructor(cluster: Cluster, { root, dev }: { readonly root: Daemon; readonly dev: Daemon }) {
    this.#cluster = cluster
    this.#root = root
    this.#dev = dev
  }

  /** Submits enough jobs to keep the workers busy. */
  async begin(salt: string): Promise<void> {
    const file = join(this.#cluster.directory, 'graph.json')
    await writeFile(file, independentGraph(JOBS, ': > "$out"', salt))
    const answer = await this.#cluster.mesh(this.#dev, ['submit', file, '--detach', '--json'])
    this.#request = z.looseObject({ request: z.string() }).parse(lastJson(answer)).request
  }

  async end(): Promise<void> {
    await askDaemon(this.#root, 'POST', `/api/requests/${this.#request}/cancel`, '{}')
  }

  async rates(): Promise<Rates> {
    const startedMs = performance.now()
    const builtBefore = await this.#built()
    let answers = 0
    while (performance.now() - startedMs < TURN_MS) {
      await askDaemon(this.#dev, 'GET', '/api/drains')
      answers++
    }
    const built = await this.#built()
    const seconds = (performance.now() - startedMs) / 1000
    return { jobs: (built - builtBefore) / seconds, answers: answers / seconds }
  }

  async #built(): Promise<number> {
    const text = await askDaemon(this.#root, 'GET', `/api/requests/${this.#request}`)
    return RequestView.parse(JSON.parse(text)).counts.built
  }
}

/** Pins a process to one CPU, so that the root's slowdown reflects only its own extra work. */
const bind = (pid: number, processor: 0 | 1): void => {
  execFileSync('taskset', ['--all-tasks', '--cpu-list', '--pid', String(processor), String(pid)])
}

/** Forks a script in a new session, so that kernel autogrouping does not charge its CPU time to this process. */
const start = (file: string, ...args: readonly string[]): ChildProcess =>
  fork(join(import.meta.dirname, file), args, {
    detached: true,
    stdio: ['ignore', 'inherit', 'inherit', 'ipc'],
  })

/** A hostile member and an equally busy baseline process, of which only one runs at a time. */
class Neighbours {
  readonly #hostile: ChildProcess
  readonly #busy = start('busy-process.ts')

  constructor(token: string) {
    this.#hostile = start('../../test/hostile/main.ts', token)
    for (const { pid = 0 } of [this.#hostile, this.#busy]) bind(pid, 1)
  }

  async begin(flood: string): Promise<void> {
    this.#busy.kill('SIGSTOP')
    this.#hostile.kill('SIGCONT')
    this.#hostile.send(flood)
    await once(this.#hostile, 'message')
  }

  /** Runs `work` during the flood and then during the baseline, and returns both results. */
  async beside<T>(work: () => Promise<T>): Promise<readonly [T, T]> {
    const hostile = await this.#beside(this.#hostile, this.#busy, work)
    this.#busy.send(Math.min(1, hostile.cpuShare))
    const busy = await this.#beside(this.#busy, this.#hostile, work)
    return [hostile.given, busy.given]
  }

  async #beside<T>(running: ChildProcess, other: ChildProcess, work: () => Promise<T>) {
    other.kill('SIGSTOP')
    running.kill('SIGCONT')
    await delay(SETTLE_MS)
    const { pid = 0 } = running
    const [startedMs, startedSeconds] = [performance.now(), ownCpuSeconds(pid)]
    const given = await work()
    const seconds = (performance.now() - startedMs) / 1000
    return { given, cpuShare: (ownCpuSeconds(pid) - startedSeconds) / seconds }
  }

  [Symbol.dispose](): void {
    for (const child of [this.#hostile, this.#busy]) child.kill('SIGKILL')
  }
}

export const subject: Subject = {
  name: 'floods',
  async run({ signal, log, scale }) {
    await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
    const mesh = await startSmallMesh(cluster)
    bind(mesh.root.pid, 0)
    const order = ['token', 'create', '--role', 'worker,client', '--uses', '1000', '--json']
    const made = await cluster.mesh(mesh.root, order)
    const { token } = z.looseObject({ token: z.string() }).parse(lastJson(made))
    const good = new Good(cluster, mesh)
    using neighbours = new Neighbours(token)
    let figures: Figures = {}
    for (const name of Object.keys(FLOODS).slice(0, sized(Infinity, 1))) {
      signal.throwIfAborted()
      await good.begin(name)
      await neighbours.begin(name)
      const turns: (readonly [Rates, Rates])[] = []
      for (let at = 0; at < sized(TURNS[scale], 1); at++)
        turns.push(await neighbours.beside(() => good.rates()))
      await good.end()
      const of = (what: keyof Rates, at: 0 | 1): number =>
        median(turns.map((turn) => turn[at][what]))
      const lost = (what: keyof Rates): number => 100 * (1 - of(what, 0) / of(what, 1))
      log(
        `${name}: lost ${lost('jobs').toFixed()} % of ${of('jobs', 1).toFixed()} jobs/s, ${lost('answers').toFixed()} % of ${of('answers', 1).toFixed()} answers/s`,
      )
      figures = {
        ...figures,
        [`${name}: jobs lost`]: figure(lost('jobs'), '%'),
        [`${name}: answers lost`]: figure(lost('answers'), '%'),
      }
    }
    const memory = residentBytes(mesh.root.pid) / 2 ** 20
    return { ...figures, 'memory of the root after all of them': figure(memory, 'MiB') }
  },
}
