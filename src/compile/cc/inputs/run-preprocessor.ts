/**
 * Runs the local preprocessor for the few sources whose text alone does not tell what they read: includes that the scan
 * cannot expand, computed names for the assembler, files that are not plainly source, and a mention of `__DATE__`
 * that may never be expanded.
 */
import * as z from 'zod'
import type { Context } from '../../../client/invocation/context.ts'
import type { CompileCommand } from '../command/compile-command.ts'
import { LocalOnly } from '../../local/local-only.ts'
import { because } from '../../local/local-reason.ts'
import { parseTrace } from '../../trace/trace.ts'
import { runTraced } from '../../trace/tracer.ts'
import { assemblerInputsIn } from './directives.ts'

export const PreprocessorFindings = z.object({
  headers: z.array(z.string()),
  /** The files that the preprocessor opened or tested. */
  files: z.array(z.string()),
  assemblerInputs: z.array(z.string()),
  /** Which of `__DATE__`, `__TIME__` and `__TIMESTAMP__` are expanded. */
  clockMacros: z.array(z.string()),
})
export type PreprocessorFindings = z.infer<typeof PreprocessorFindings>

const CLOCK_MACROS = ['__DATE__', '__TIME__', '__TIMESTAMP__']
const markerOf = (macro: string): string => `mesh_uses${macro}`
/** `-dI` prints each include with its macros expanded. Unlike `-M`, it also shows those that `#pragma once` skips. */
const INCLUDE = /^#\s*(?:include_next|include|import|embed)\s*("[^"\n]+"|<[^>\n]+>)/gm
const ADJACENT_STRINGS = /(?<!\\)"\s*(?:^#.*\s*)*"/gm

/** Preprocesses the source and returns the files and clock macros that it uses. Throws LocalOnly. */
export async function runPreprocessor(
  { cwd, env, gone }: Pick<Context, 'cwd' | 'env' | 'gone'>,
  command: CompileCommand,
  tracer: string,
): Promise<PreprocessorFindings> {
  // Skip date and time macros that the command overrides with -D, since they no longer depend on the clock.
  const macros = CLOCK_MACROS.filter(
    (macro) => !command.defines.some((one) => one.split('=')[0] === macro),
  )
  const printed = await runTraced(
    { cwd, env, ...(gone && { gone }) },
    [
      command.program,
      ...command.preprocessWords,
      // `-g0` overrides `-g3`, which would print the definitions of our placeholder macros for date and time.
      ...['-E', '-dI', '-w', '-g0'],
      ...macros.map((macro) => `-D${macro}="${markerOf(macro)}"`),
    ],
    { tracer, source: command.source },
  )
  if (printed?.code !== 0) throw new LocalOnly(because('preprocessorFailed'))
  const text = printed.stdout.toString('latin1')
  const isAssembler = command.language === 'assembler-with-cpp'
  const inputs = assemblerInputsIn(isAssembler ? text : text.replaceAll(ADJACENT_STRINGS, ''))
  if (inputs.includes(undefined)) throw new LocalOnly(because('computedAssemblerInput'))
  const { read, found } = parseTrace(printed.trace)
  return {
    files: [...read, ...found].filter((path) => !/^\/(?:dev(?!\/shm)|proc|sys)\//.test(path)),
    headers: [...new Set([...text.matchAll(INCLUDE)].map(([, name = '']) => name))],
    assemblerInputs: inputs.filter((name) => name !== undefined),
    clockMacros: macros.filter((macro) => text.includes(markerOf(macro))),
  }
}
