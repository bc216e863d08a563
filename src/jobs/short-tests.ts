/** Finds the tests that would take longer on a worker than here, without I/O or a clock. */

/** A job costs this machine about as much as a test of this length. */
export const SHORT_MS = 100
/** Workers need about this long to get a project's files. */
const SUITE_MS_MIN = 2_000
const SAMPLES_MIN = 3

export interface TimedTest {
  /** The test's command, which begins with its program. */
  readonly words: readonly string[]
  /** The time of its last run. */
  readonly ms?: number | undefined
}

/** Whether these tests are known to take very little time together. */
export const isTooShortForMesh = (tests: readonly Pick<TimedTest, 'ms'>[]): boolean =>
  tests.reduce((sum, { ms = Infinity }) => sum + ms, 0) < SUITE_MS_MIN

/**
 * The local CPUs for the new tests of one suite that are probably short. Like tests that are known to be short, these
 * do not wait for the long ones that run here, so the lane counts its own CPUs.
 */
export class ShortTestLane {
  readonly #cpus: number
  /** The times of each program's tests. The list of tests bounds this map. */
  readonly #sums = new Map<string | undefined, { count: number; ms: number }>()
  #runningCount = 0
  /** Set from a wait in vain until the end of a local test. */
  #isBlocked = false

  constructor(cpus: number, tests: readonly TimedTest[]) {
    this.#cpus = cpus
    for (const test of tests) if (test.ms !== undefined) this.#add(test, test.ms)
  }

  /** Whether the test has no time of its own, and the other tests of its program have been short. */
  accepts({ words: [program], ms }: TimedTest): boolean {
    const sum = this.#sums.get(program)
    if (ms !== undefined || sum === undefined || this.#isBlocked) return false
    // The mean decides, since one long test outweighs the cost of sending many short ones.
    return sum.count >= SAMPLES_MIN && sum.ms < sum.count * SHORT_MS
  }

  /** Takes a CPU if one is free. The first test runs even if memory is short. */
  tryTake(hasMemory: boolean): boolean {
    const hasRoom = this.#runningCount === 0 || (this.#runningCount < this.#cpus && hasMemory)
    if (hasRoom) this.#runningCount += 1
    return hasRoom
  }

  release(): void {
    this.#runningCount -= 1
  }

  /** Records that a test has got no CPU in time, so the tests that hold them are long after all. */
  timedOut(): void {
    this.#isBlocked = true
  }

  /** Records the time of any test of the suite. */
  ended(test: TimedTest, ms: number, where: 'local' | 'remote'): void {
    this.#add(test, ms)
    if (where === 'local') this.#isBlocked = false
  }

  #add({ words: [program] }: TimedTest, ms: number): void {
    const sum = this.#sums.get(program) ?? { count: 0, ms: 0 }
    this.#sums.set(program, { count: sum.count + 1, ms: sum.ms + ms })
  }
}
