/**
 * Resolves header names that depend on macros: `#include NAME` and the arguments of `__has_include`. Considers every
 * definition of a macro in every file, ignoring conditionals.
 */
import { parseHeaderLiteral, type Directives, type HeaderName } from './directives.ts'
import { MacroIndex } from './macro-index.ts'

const BUILT_IN_TESTS = ['__has_include', '__has_include_next', '__has_embed']
/** Matches a macro call that stayed in a name, because the expansion assumed that the macro is undefined. */
const UNEXPANDED_CALL = /\w\(.*\)/
const BUILT_IN = /^__\w+__$/

/** Returns the header names that `text` may expand to, or undefined if that requires a real preprocessor. */
export function expandHeaderNames(
  text: string,
  files: readonly Directives[],
  index = new MacroIndex(),
): HeaderName[] | undefined {
  // A header name starts with a macro, `<` or `"`. Anything else is "#include" in a comment, as in glibc's limits.h.
  if (!/^[\w$<"\\\u0080-\u00FF]/.test(text)) return []
  // An undefined macro yields no file name: the line is either unreachable or an error.
  const [first = ''] = /^[\w$]*/.exec(text) ?? []
  if (first !== '' && !BUILT_IN.test(first) && index.definitionsIn(files)(first).length === 0)
    return []
  const { texts, used } = index.expand(text, files)
  const names = texts?.flatMap((one) => parseHeaderLiteral(one) ?? [])
  // Compilers differ in the white space that they keep when they assemble a name from tokens.
  const isCertain = (name: HeaderName): boolean =>
    !/\s/.test(name.replace(UNEXPANDED_CALL, '')) ||
    name === text ||
    used.values().some((macros) => macros.some(({ body }) => body === name))
  return names?.every(isCertain) === true ? names : undefined
}

export interface HasIncludeTarget {
  /** Index of the file that contains the `__has_include`. Undefined if it is in a macro, which any file may expand. */
  readonly file: number | undefined
  readonly name: HeaderName
}

/** Returns the headers that `__has_include` tests for. `isComplete` is false if an argument could not be resolved. */
export function findHasIncludeTargets(
  files: readonly Directives[],
  index = new MacroIndex(),
): {
  readonly tested: HasIncludeTarget[]
  readonly isComplete: boolean
} {
  let isComplete = true
  const tested: HasIncludeTarget[] = []
  // Macros that wrap `__has_include` are added during the iteration, so that nested wrappers are found too.
  const tests = new Set(BUILT_IN_TESTS)
  const testing: [number, Directives][] = []
  files.forEach((file, at) => file.testsFiles && testing.push([at, file]))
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
            : expandHeaderNames(argument, files, index)
        isComplete &&= names !== undefined
        for (const name of names ?? [])
          tested.push({ file: within === undefined ? at : undefined, name })
      }
  return { tested, isComplete }
}
