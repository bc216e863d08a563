/** Reads the compile command of a unit as the clang inside clang-tidy gets it, with all extra arguments. */
import { basename } from 'node:path'
import {
  isCompiler,
  optionWordsOf,
  parseCompileCommand,
  type CompileCommand,
} from '../cc/command/compile-command.ts'
import { expandResponseFiles } from '../cc/command/response-files.ts'
import { LocalOnly } from '../local/local-only.ts'
import { because } from '../local/local-reason.ts'
import type { Configuration } from './configuration.ts'
import type { TidyCommand } from './command.ts'
import type { Unit } from './database.ts'

/** LLVM skips these before a compiler. */
const WRAPPER = /^(?:s?ccache|distcc|gomacc)$/

export interface ParsedUnit extends Unit {
  readonly command: CompileCommand
  /** The compiler, after its wrappers. It does not run, but its path and name decide where headers are. */
  readonly compiler: readonly string[]
  /** The arguments before and after those that LLVM infers from the compiler's name. */
  readonly before: readonly string[]
  readonly after: readonly string[]
  readonly responseFiles: readonly string[]
}

/** Throws LocalOnly. */
export function parseUnit(unit: Unit, tidy: TidyCommand, configuration: Configuration): ParsedUnit {
  const { directory, file, isFixed } = unit
  const count = isFixed ? 0 : 1 + unit.words.findIndex((word) => !WRAPPER.test(basename(word)))
  const compiler = unit.words.slice(0, count)
  const program = compiler.at(-1) ?? 'clang'
  if (!isCompiler(program)) throw new LocalOnly(because('unknownCompiler', program))
  const given = unit.words.slice(count)
  const expanded = expandResponseFiles([program, ...given], directory)
  if (expanded === undefined) throw new LocalOnly(because('unreadableResponseFile'))
  const own = expanded.words.slice(1)
  // Only newer versions expand these.
  if (isFixed && own.length + expanded.files.length !== given.length)
    throw new LocalOnly(because('lateResponseFile'))
  const before = [...configuration.extraBefore, ...tidy.extraBefore]
  const after = [
    ...(isFixed ? [...optionWordsOf(own), file] : own),
    ...tidy.extraAfter,
    ...configuration.extraAfter,
  ]
  const command = parseCompileCommand([program, ...before, ...after, '-fsyntax-only'], directory)
  if (command === undefined) throw new LocalOnly(because('otherLanguage'))
  if (command.uncachedReason !== undefined) throw new LocalOnly(command.uncachedReason)
  if (command.options.some((option) => /^-fmodules(?:-ts)?$/.test(option)))
    throw new LocalOnly(because('modules'))
  return { ...unit, command, compiler, before, after, responseFiles: expanded.files }
}
