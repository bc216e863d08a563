/** A compile by gcc or clang whose inputs are known. */
import type { Digest } from '../../../wire/core/digest.ts'
import type { KeyedCompile } from '../../driver/language.ts'
import type { FileNode } from '../../inputs/file-index.ts'
import type { CompileJob } from '../../job/derivation.ts'
import type { CompileCommand } from '../command/compile-command.ts'
import type { Inputs } from '../inputs/find-inputs.ts'
import type { CheckedInputs } from '../inputs/guesses.ts'
import type { Toolchain } from '../inputs/toolchain.ts'
import type { Frame } from './frame.ts'
import type { MessageStyles } from './message-style.ts'
import type { PlacedToolchain } from './placer.ts'
import type { Relocation } from './relocation.ts'

/** What it takes to write a result. A plan has it, and so does a recorded result. */
export interface Delivery extends Frame, Pick<KeyedCompile, 'placed'> {
  readonly job: Pick<CompileJob, 'outputDirectories'>
  readonly inputs: Pick<Inputs, 'marksOthersOnce'>
  /** The modification times, in ms, that the job reproduces for clang's precompiled headers. */
  readonly times: ReadonlyMap<FileNode, number>
  readonly styles: MessageStyles
  readonly relocation: Relocation | undefined
}

export interface Plan extends KeyedCompile, Omit<Delivery, 'job'> {
  readonly command: CompileCommand
  readonly toolchain: Toolchain
  readonly tools: PlacedToolchain
  readonly inputs: CheckedInputs
  /** The key of the result in the object's record. */
  readonly fixed: Digest
  /** Whether the scan was inconclusive and the preprocessor has not run, so that a job may lack a header. */
  readonly isTentative: boolean
  /** A secret that the compile reads, which makes its outputs secrets too. */
  readonly secret: string | undefined
  /** The parts of the cache key that are not in the job. */
  readonly conditions: readonly unknown[]
  /** Whether the cache key includes the current date, for `__DATE__`. */
  readonly usesDate: boolean
}
