/** Runs original commands in their callers' processes, each with a local CPU, and keeps nested ones from a deadlock. */
import type { Timer } from '../../base/clock.ts'
import type { Context } from '../../client/invocation/context.ts'
import { liveStatOf } from '../../proc/process-stat.ts'
import type { LocalCompileLimiter } from '../build/local-compile-limiter.ts'

const DEPTH_MAX = 64
const POLL_MS = 1_000

export class OriginalCommands {
  readonly #localLimiter: LocalCompileLimiter
  /** The process that holds each CPU. */
  readonly #holders = new Map<Disposable, number>()

  constructor(localLimiter: LocalCompileLimiter) {
    this.#localLimiter = localLimiter
  }

  /** Waits for a CPU and runs the command. */
  async run(context: Context, words: readonly string[], signal = context.gone): Promise<number> {
    return await this.runOn(await this.#localLimiter.acquire(signal), context, words)
  }

  /** Runs the command on a CPU that the caller has taken, and then releases that. */
  async runOn(cpu: Disposable, context: Context, words: readonly string[]): Promise<number> {
    let timer: Timer
    const held = {
      [Symbol.dispose]: (): void => {
        timer.cancel()
        this.#holders.delete(held)
        cpu[Symbol.dispose]()
      },
    }
    // Other builds must wait neither for a suspended one, nor for a daemon that has inherited the command's socket.
    const poll = (): void => {
      if ((liveStatOf(context.pid)?.state ?? 'T') === 'T') held[Symbol.dispose]()
      else timer = context.clock.setTimer(POLL_MS, poll)
    }
    timer = context.clock.setTimer(POLL_MS, poll)
    this.#holders.set(held, context.pid)
    return await context.become(words, held)
  }

  /** Returns the CPU of the command that has started this process, such as a script around gcc. */
  cpuAbove(pid: number): Disposable | undefined {
    for (
      let at = pid, depth = 0;
      at > 1 && depth < DEPTH_MAX && this.#holders.size > 0;
      depth += 1
    ) {
      for (const [cpu, holder] of this.#holders) if (holder === at) return cpu
      at = liveStatOf(at)?.parent ?? 0
    }
    return undefined
  }
}
