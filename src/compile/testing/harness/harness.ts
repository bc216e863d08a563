/** The interface to a harness, such as ctest. The harness itself still selects, orders and judges them. */
import type { Context } from '../../../client/invocation/context.ts'
import type { ListedTest } from '../list.ts'

/** Thrown if mesh cannot come between a harness and its tests. The command then runs unchanged. */
export class UnsupportedHarness extends Error {}

export interface HarnessTest extends ListedTest {
  /** Set if the harness must start the test itself. */
  readonly isUnwrappable?: boolean
  /** The positions of the tests that the project puts before this one. */
  readonly dependsOn?: readonly number[]
  readonly locks?: readonly string[]
  /** Without a job count, a test with a higher value starts earlier. */
  readonly priority?: number
  /** The tests of one stage end before those of the next one start. */
  readonly stage?: number
}

/** A test in the harness's log. */
export interface Verdict {
  /** The position in `tests`, or -1 if the harness has not listed the test. */
  readonly id: number
  /** Set if `id` does not tell the name. */
  readonly name?: string | undefined
  readonly ms: number
  readonly hasFailed: boolean
  readonly hasTimedOut: boolean
}

export interface HarnessCommand {
  readonly words: readonly string[]
  /** Changes to the environment. */
  readonly env: Context['env']
}

/** Runs a command in the user's terminal, and resolves to its exit code. */
export type Execute = (command: HarnessCommand) => Promise<number>

export interface Launch {
  /** The start of a wrapped command. The position in `tests` or `any`, and the test follow. */
  readonly wrapper: string
  /** The positions of the tests that mesh should start. */
  readonly wrapped: ReadonlySet<number>
  /** mesh's job count, if it gives one. */
  readonly jobs: number | undefined
  /** For each test, the positions of those that must end first. */
  readonly follows: readonly (readonly number[] | undefined)[]
}

export interface Harness {
  readonly buildDirectory: string
  readonly sourceDirectory: string
  /** Each has the time that the harness has recorded, if any. */
  readonly tests: readonly HarnessTest[]
  /** Whether the user has chosen a job count, leaves it to mesh, or has not asked for parallel tests. */
  readonly jobs: 'own' | 'open' | 'none'
  launch(how: Launch): HarnessCommand
  /** Returns the command that runs these tests without mesh. */
  commandFor(verdicts: readonly Verdict[]): string[]
  /** Returns the verdicts that the harness has logged since that time. */
  verdictsSince(wallMs: number): Verdict[]
}
