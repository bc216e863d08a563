/**
 * Resolves header names that depend on macros: `#include NAME` and the arguments of `__has_include`. Considers every
 * definition of a macro in every file, ignoring conditionals.
 */
import { parseHeaderLiteral, type Directives, type HeaderName } from './directives.ts'

const BUILT_IN_TESTS = ['__has_include', '__has_include_next', '__has_embed']
const BUILT_IN = /^__\w+__$/
const IDENTIFIER = /^[A-Za-z_$][\w$]*$/

/** Returns the header names that `text` may expand to, or undefined if that requires a real preprocessor. */
export function expandHeaderNames(
  text: string,
  files: readonly Directives[],
  seen = new Set<string>(),
): HeaderName[] | undefined {
  const macrosOf = (name: string): ReturnType<Directives['macros']> =>
    files.flatMap((file) => file.macros(name))
  const literal = parseHeaderLiteral(text)
  if (literal !== undefined) {
    // The preprocessor expands macros inside a computed `<...>` header name, so give up if the name contains one.
    const words = literal.startsWith('<') ? (literal.match(/[A-Za-z_$][\w$]*/g) ?? []) : []
    return words.some((word) => BUILT_IN.test(word) || macrosOf(word).length > 0)
      ? undefined
      : [literal]
  }
  // A header name starts with a macro, `<` or `"`. Anything else is "#include" in a comment, as in glibc's limits.h.
  if (!/^[\w$<"\\\u0080-\u00FF]/.test(text) || seen.has(text)) return []
  // An undefined macro yields no file name: the line is either unreachable or an error.
  const [first = ''] = /^[\w$]*/.exec(text) ?? []
  const isBuiltIn = BUILT_IN.test(first)
  if (first !== '' && !isBuiltIn && macrosOf(first).length === 0) return []
  if (!IDENTIFIER.test(text) || isBuiltIn) return undefined
  seen.add(text)
  const names: HeaderName[] = []
  for (const { parameters, body } of macrosOf(text)) {
    const some = parameters === undefined ? expandHeaderNames(body, files, seen) : []
    if (some === undefined) return undefined
    names.push(...some)
  }
  return names
}

export interface HasIncludeTarget {
  /** Index of the file that contains the `__has_include`. Undefined if it is in a macro, which any file may expand. */
  readonly file: number | undefined
  readonly name: HeaderName
}

/** Returns the headers that `__has_include` tests for. `isComplete` is false if an argument could not be resolved. */
export function findHasIncludeTargets(files: readonly Directives[]): {
  readonly tested: HasIncludeTarget[]
  readonly isComplete: boolean
} {
  let isComplete = true
  const tested: HasIncludeTarget[] = []
  // Macros that wrap `__has_include` are added during the iteration, so that nested wrappers are found too.
  const tests = new Set(BUILT_IN_TESTS)
  const testing = [...files.entries()].filter(([, file]) => file.testsFiles)
  for (const test of tests)
    for (const [at, file] of BUILT_IN_TESTS.includes(test) ? testing : files.entries())
      for (const { argument, within } of file.tests(test)) {
        const [parameter, ...more] = within?.parameters ?? []
        if (argument === undefined || (argument === parameter && more.length === 0)) {
          if (within !== undefined) tests.add(within.name)
          continue
        }
        const literal = parseHeaderLiteral(argument)
        const words = argument.match(/[\w$]+/g) ?? []
        const usesParameter = words.some((word) => within?.parameters?.includes(word) === true)
        const isDirect =
          literal !== undefined && within === undefined && BUILT_IN_TESTS.includes(test)
        const names = isDirect
          ? [literal]
          : usesParameter
            ? undefined
            : expandHeaderNames(argument, files)
        isComplete &&= names !== undefined
        for (const name of names ?? [])
          tested.push({ file: within === undefined ? at : undefined, name })
      }
  return { tested, isComplete }
}
