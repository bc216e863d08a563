/** Finds the tests that would take longer on a worker than here. */
import { deadline, type Clock } from '../../base/clock.ts'
import { LocalCompileLimiter } from '../build/local-cpus.ts'
import type { ListedTest } from './list.ts'

/** A job costs this machine about as much as a test of this length. */
export const SHORT_MS = 100
/** Workers need about this long to get a project's files. */
const SUITE_MS_MIN = 2_000
const SAMPLES_MIN = 3
/** A longer wait means that the tests which hold the CPUs are long after all. */
const WAIT_MS_MAX = 1_000

type Test = Pick<ListedTest, 'words' | 'ms'>

/** Whether all tests that could go to a worker are known to take very little time together. */
export const isTooShortForMesh = (
  tests: readonly Pick<ListedTest, 'ms' | 'localReason'>[],
): boolean =>
  tests
    .filter(({ localReason }) => localReason === undefined)
    .reduce((sum, { ms = Infinity }) => sum + ms, 0) < SUITE_MS_MIN

/** Keeps the first run of a test on this machine if the other tests of its program have been short. */
export class ShortTests {
  readonly #clock: Clock
  /** By program, so the list of tests bounds it. */
  readonly #sums = new Map<string | undefined, { count: number; ms: number }>()
  /** Like tests that are known to be short, these do not wait for the long ones that run here. */
  readonly #limiter: LocalCompileLimiter
  #isBlocked = false

  constructor(clock: Clock, tests: readonly Test[], limiter = new LocalCompileLimiter()) {
    this.#clock = clock
    this.#limiter = limiter
    for (const test of tests) if (test.ms !== undefined) this.#add(test, test.ms)
  }

  /** Returns a local CPU if the test has no time of its own, is probably short, and gets its turn soon. */
  async cpuFor({ words, ms }: Test, signal: AbortSignal): Promise<Disposable | undefined> {
    const sum = this.#sums.get(words[0])
    // The mean decides, since one long test outweighs the cost of sending many short ones.
    const isShort = sum !== undefined && sum.count >= SAMPLES_MIN && sum.ms < sum.count * SHORT_MS
    if (ms !== undefined || !isShort || this.#isBlocked) return undefined
    using wait = deadline(this.#clock, WAIT_MS_MAX, () => new Error('no local CPU'), signal)
    try {
      return await this.#limiter.acquire(wait.signal)
    } catch {
      signal.throwIfAborted()
      this.#isBlocked = true
      return undefined
    }
  }

  ended(test: Test, ms: number, where: 'local' | 'remote'): void {
    this.#add(test, ms)
    if (where === 'local') this.#isBlocked = false
  }

  #add({ words: [program] }: Test, ms: number): void {
    const sum = this.#sums.get(program) ?? { count: 0, ms: 0 }
    this.#sums.set(program, { count: sum.count + 1, ms: sum.ms + ms })
  }
}
