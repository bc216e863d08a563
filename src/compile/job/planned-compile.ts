/** The description of a compile that the driver of a language, such as `compile/cc`, hands to a build. */
import type { CompileJob } from './derivation.ts'

export interface PlannedCompile {
  readonly job: CompileJob
  /** The real absolute path of the main output, which also names the job. */
  readonly object: string
  /** The size of the main source, from which the time of a first compile is estimated. */
  readonly sourceBytes?: number | undefined
  /** How many times as long as a compile of that size it takes. */
  readonly costFactor?: number | undefined
  readonly command: { readonly program: string }
  /** Runs once on a worker, to show that the compiler behaves there as it does here. */
  readonly checkJob: CompileJob
  readonly toolchain: {
    readonly check: { readonly expected: string; accepts(stderr: string): boolean }
  }
}
