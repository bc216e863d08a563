/**
 * Reaches all processes of one build, from its start until none is left: stops them where they stand, lets
 * them go on, and kills them. By its control groups where it has some; else by the process group of a plain
 * build, and by the pid namespace of a sealed one.
 *
 * Always SIGKILL: a build has nothing to tidy up, its directory goes.
 */
import type { Clock, Timer } from '../../base/clock.ts'
import type { BuildSpec } from '../executor/executor-protocol.ts'
import type { BuildGroup } from '../cgroups/build-group.ts'
import { childrenOf } from '../../proc/process-tree.ts'
import { killLeftovers } from '../executor/leftovers.ts'
import { killProcess } from '../../proc/signal-processes.ts'
import { signalTree } from '../../proc/signal-processes.ts'

/** Between two tries to kill what did not end yet. */
const KILL_AGAIN_MS = 100

export class BuildSignals {
  readonly #clock: Clock
  readonly #spec: Pick<BuildSpec, 'isolation' | 'directory'>
  readonly #pid: number
  readonly #isInit: boolean
  readonly #group: BuildGroup | undefined
  #isStopped = false
  #isOver = false
  #again: Timer | undefined

  /** `pid` is its first process; without a group there is no control group to reach it by. */
  constructor(
    clock: Clock,
    spec: Pick<BuildSpec, 'isolation' | 'directory'>,
    first: {
      readonly pid: number
      readonly isInit: boolean
      readonly group: BuildGroup | undefined
    },
  ) {
    this.#clock = clock
    this.#spec = spec
    this.#pid = first.pid
    this.#isInit = first.isInit
    this.#group = first.group
  }

  stop(): void {
    this.#isStopped = true
    if (this.#group?.freeze(true) === true) return
    // What waits for it outside of its walls goes on.
    const isRootIncluded = this.#spec.isolation === 'host'
    signalTree(this.#pid, 'SIGSTOP', { isRootIncluded })
  }

  goOn(): void {
    this.#isStopped = false
    if (this.#group?.freeze(false) === true) return
    signalTree(this.#pid, 'SIGCONT', { isRootIncluded: true })
  }

  /** Begins to kill, again and again until `killLeft`. */
  kill(): void {
    if (this.#isOver) return
    this.#again?.cancel()
    this.#again = this.#clock.setTimer(KILL_AGAIN_MS, () => this.kill())
    if (this.#spec.isolation === 'host') {
      killProcess(-this.#pid)
      this.#group?.killOnce()
      return
    }
    // What stands still may not die before it goes on.
    if (this.#isStopped) this.#group?.freeze(false)
    // With the first process of the pid namespace all others die, and only then does its monitor end. Before a
    // monitor has that child, it is all there is.
    const children = this.#isInit ? [] : childrenOf(this.#pid)
    for (const target of children.length > 0 ? children : [this.#pid]) killProcess(target)
  }

  /**
   * Its first process has ended: kills whoever is left of it, and returns how many are left after all. `isReaped` is false
   * where the kernel has not reported that end, as when the spawner is lost.
   */
  async killLeft({ isReaped }: { readonly isReaped: boolean }): Promise<number> {
    this.#isOver = true
    this.#again?.cancel()
    // The kernel reports the end of the first process of a pid namespace when all others are gone.
    if (this.#isInit && isReaped) return 0
    const isPlain = this.#spec.isolation === 'host'
    if (isPlain) killProcess(-this.#pid)
    const inGroup = (await this.#group?.kill(this.#clock)) ?? 0
    // It was in its group before its first step: nothing of it is anywhere else.
    if (!isPlain || this.#group?.holdsAll === true) return inGroup
    return inGroup + (await killLeftovers(this.#clock, this.#spec.directory, 'attempt'))
  }
}
