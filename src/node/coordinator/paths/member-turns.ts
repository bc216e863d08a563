/** Limits how many tasks of each member run at once, so that one member's slow tasks keep no other member waiting. */
import { memberOfUser } from '../../../scheduler/state/admission-limits.ts'
import { WeightedSemaphore } from '../../../store/weighted-semaphore.ts'
import type { Member } from '../../../wire/jobs/path-decisions.ts'

interface Lane {
  readonly turns: WeightedSemaphore
  taskCount: number
}

/** Waiting tasks add no listener to `signal`, since there can be one for each step of a large graph. */
export class MemberTurns {
  readonly #atOnce: number
  /** Only members with a task have a lane. */
  readonly #lanes = new Map<string, Lane>()

  constructor(atOnce: number) {
    this.#atOnce = atOnce
  }

  /** A task whose turn comes after `signal` has aborted does not start. */
  async run<T>(
    { user }: Pick<Member, 'user'>,
    task: () => Promise<T>,
    signal: AbortSignal,
  ): Promise<T> {
    const member = memberOfUser(user)
    const lane = this.#lanes.get(member) ?? {
      turns: new WeightedSemaphore({ bytesMax: this.#atOnce }),
      taskCount: 0,
    }
    this.#lanes.set(member, lane)
    lane.taskCount += 1
    if (!lane.turns.tryAcquire(1)) await lane.turns.acquire(1, new AbortController().signal)
    try {
      signal.throwIfAborted()
      return await task()
    } finally {
      lane.turns.release(1)
      if (--lane.taskCount === 0) this.#lanes.delete(member)
    }
  }
}
