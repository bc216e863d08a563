/**
 * Pauses, resumes and kills all processes of one build: through its cgroups if it has any, otherwise through its
 * process group (unsandboxed) or PID namespace (sandboxed).
 *
 * Builds are killed with SIGKILL. A build needs no cleanup, because its directory is deleted.
 */
import type { Clock, Timer } from '../../base/clock.ts'
import type { BuildSpec } from '../executor/executor-protocol.ts'
import type { BuildCgroup } from '../cgroups/build-group.ts'
import { childrenOf } from '../../proc/process-tree.ts'
import { killLeftoverProcesses } from '../executor/leftovers.ts'
import { killProcess, signalTree, terminateCommandsOf } from '../../proc/signal-processes.ts'

/** Interval at which a kill is repeated until the build has exited. */
const KILL_AGAIN_MS = 100

export class BuildSignalSender {
  readonly #clock: Clock
  readonly #spec: Pick<BuildSpec, 'isolation' | 'directory'>
  readonly #pid: number
  readonly #isInit: boolean
  readonly #cgroup: BuildCgroup | undefined
  #isStopped = false
  #isOver = false
  #again: Timer | undefined

  /** `first` describes the build's first process, and its cgroups if it has any. */
  constructor(
    clock: Clock,
    spec: Pick<BuildSpec, 'isolation' | 'directory'>,
    first: {
      readonly pid: number
      readonly isInit: boolean
      readonly cgroup: BuildCgroup | undefined
    },
  ) {
    this.#clock = clock
    this.#spec = spec
    this.#pid = first.pid
    this.#isInit = first.isInit
    this.#cgroup = first.cgroup
  }

  stop(): void {
    this.#isStopped = true
    if (this.#cgroup?.freeze(true) === true) return
    // For a sandboxed build, do not stop the first process, which only monitors the sandbox from outside.
    const isRootIncluded = this.#spec.isolation === 'host'
    signalTree(this.#pid, 'SIGSTOP', { isRootIncluded })
  }

  goOn(): void {
    this.#isStopped = false
    if (this.#cgroup?.freeze(false) === true) return
    signalTree(this.#pid, 'SIGCONT', { isRootIncluded: true })
  }

  /** Sends SIGTERM to the command that the script `argv` waits for. Returns false if it runs none. */
  terminateCommand(argv: readonly string[]): boolean {
    return terminateCommandsOf(this.#pid, argv)
  }

  /** Kills the build, and repeats that until `killLeft` is called. */
  kill(): void {
    if (this.#isOver) return
    this.#again?.cancel()
    this.#again = this.#clock.setTimer(KILL_AGAIN_MS, () => this.kill())
    if (this.#spec.isolation === 'host') {
      killProcess(-this.#pid)
      this.#cgroup?.killOnce()
      return
    }
    // A frozen process may not die until it is thawed.
    if (this.#isStopped) this.#cgroup?.freeze(false)
    // Kill PID 1 of the namespace, so that the monitor exits only after all other processes. If the monitor has no
    // child yet, kill the monitor.
    const children = this.#isInit ? [] : childrenOf(this.#pid)
    for (const target of children.length > 0 ? children : [this.#pid]) killProcess(target)
  }

  /**
   * Kills the processes that outlived the first one, and returns the number of survivors. `isReaped` is false if the
   * kernel has not reported the first one's exit, as when the spawner died.
   */
  async killLeft({ isReaped }: { readonly isReaped: boolean }): Promise<number> {
    this.#isOver = true
    this.#again?.cancel()
    // Nothing is left to kill: the kernel reports the exit of a namespace's PID 1 only after all its other processes.
    if (this.#isInit && isReaped) return 0
    const isPlain = this.#spec.isolation === 'host'
    if (isPlain) killProcess(-this.#pid)
    const inGroup = (await this.#cgroup?.kill(this.#clock)) ?? 0
    // If the build was in its cgroup from the start, no process can have escaped.
    if (!isPlain || this.#cgroup?.holdsAll === true) return inGroup
    return inGroup + (await killLeftoverProcesses(this.#clock, this.#spec.directory, 'attempt'))
  }
}
