/**
 * Warnings of a source that is compiled elsewhere. The mesh has neither the lines that they quote nor the macros, and so
 * not the columns either: it knows only that there are some, and the compiler of this machine has to tell them.
 */
import { stripVTControlCharacters } from 'node:util'
import type { Context } from '../invocation/context.ts'
import type { Compilation } from './compilation.ts'
import { runCompiler } from './run-compiler.ts'

/**
 * Options that end a compile early: after a tenth of its time, when the source is read, or after a third, since the link
 * is to do the rest.
 */
const CHECKS = [['-fsyntax-only'], ['-flto', '-fno-fat-lto-objects', '-S', '-o', '/dev/null']]
/** All other warnings of clang come while it reads the source. */
const LATE_OF_CLANG = /\[-W(?:attribute-warning|frame-larger-than|inline-asm|pass-failed)/

/** The errors that distributions ask for in all packages are left out: the mesh finds them. */
const STRICT_OPTION =
  /^-(?:-?pedantic-errors|Werror=(?!(?:format-security|implicit-function-declaration|implicit-int|return-type)$).*)$/
/** A comment keeps gcc from this warning, and the mesh has no comments. It comes with a note, and after the first check. */
const FALLS_THROUGH = '[-Wimplicit-fallthrough=]'

/** Undefined where only a whole compile tells all that the mesh has reported. */
export async function warningsOf(
  context: Context,
  {
    compilation: { reading },
    compiler,
    reported,
  }: { readonly compilation: Compilation; readonly compiler: string; readonly reported: string },
): Promise<Buffer | undefined> {
  const isClang = compiler.includes('clang')
  const first = reported.includes(FALLS_THROUGH) ? 1 : 0
  for (const check of isClang ? CHECKS.slice(0, 1) : CHECKS.slice(first)) {
    const checked = await runCompiler(context, [...reading, ...check])
    if (checked === undefined) continue
    // Without the macros clang warns of parentheses that they have for a reason.
    const isComplete = isClang
      ? !LATE_OF_CLANG.test(reported)
      : tellsAll(checked.messages.toString(), reported)
    if (isComplete) return checked.messages
  }
  return undefined
}

/** Whether `shown` has each warning of `reported` that does not depend on a comment. */
export function tellsAll(shown: string, reported: string): boolean {
  const counts = countsOf(shown)
  const wanted = countsOf(reported)
  wanted.set('note: ', (wanted.get('note: ') ?? 0) - (wanted.get(FALLS_THROUGH) ?? 0))
  wanted.delete(FALLS_THROUGH)
  return [...wanted].every(([reason, count]) => (counts.get(reason) ?? 0) >= count)
}

/**
 * How often each option was the reason, as in `[-Wunused-variable]`: the words depend on the language of the user. Some
 * warnings have no option.
 */
function countsOf(text: string): Map<string, number> {
  const counts = new Map<string, number>()
  for (const line of stripVTControlCharacters(text).split('\n')) {
    const reason = /\[-W[^\]]+\]$/.exec(line)?.[0] ?? /\b(?:warning|note): /i.exec(line)?.[0]
    if (reason !== undefined) counts.set(reason, (counts.get(reason) ?? 0) + 1)
  }
  return counts
}

/**
 * Whether a warning would fail the compile. The source is then read here in any case, since some warnings are lost with
 * its macros and its indentation.
 */
export function isStrict({ compile }: Compilation): boolean {
  return (
    compile.findLast((word) => /^-W(?:no-)?error$/.test(word)) === '-Werror' ||
    compile.some((word) => STRICT_OPTION.test(word))
  )
}

/** For the mesh, which also warns of what macros and comments excuse: the compiler here decides. */
export const withoutErrors = (options: readonly string[]): string[] =>
  options.filter((word) => word !== '-Werror').map((word) => word.replace(/^-Werror=/, '-W'))
