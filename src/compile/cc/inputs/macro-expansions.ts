/**
 * Expands the macros in a line without knowing which definitions are in force: it tries every combination of the known
 * definitions, and also leaves each macro undefined. Pure.
 */
import type { Macro } from './directives.ts'

/** Bounds the work for one line over all combinations. Linux's trace points need a few thousand, Boost.Preprocessor more. */
const STEPS_MAX = 20_000
const COMBINATIONS_MAX = 1_000
const NESTING_MAX = 32
const TOKEN_LENGTH_MAX = 4_096
/** A string, a number in the preprocessor's wide sense, a word, `##`, white space, or any other character. */
const TOKEN = /"[^"]*"|\.?\d(?:[eEpP][+-]|[\w.$])*|[\w$]+|##|\s+|[^]/g
const IDENTIFIER = /^[A-Za-z_$]/
/** The compiler's own macros, and characters whose rules differ between languages and standards. */
const UNSUPPORTED = /^__\w+__$|^__cplusplus$|^["'\\%\u0080-\u00FF]$/

interface Token {
  readonly text: string
  /** The macros that produced the token, and that it cannot invoke again. */
  readonly origins: readonly string[]
}

class UnsupportedError extends Error {}

const isSpace = (token: Token | undefined): boolean => token?.text.trim() === ''
const textOf = (tokens: readonly Token[]): string =>
  tokens
    .map(({ text }) => text)
    .join('')
    .trim()
const tokensOf = (line: string): Token[] =>
  (line.match(TOKEN) ?? []).map((text) => ({ text, origins: [] }))
const trimmed = (tokens: readonly Token[]): Token[] =>
  tokens.slice(
    tokens.findIndex((one) => !isSpace(one)),
    tokens.findLastIndex((one) => !isSpace(one)) + 1,
  )

/** Returns every text that `line` may expand to, or undefined if only a real preprocessor can tell. */
export function expansionsOf(
  line: string,
  definitionsOf: (name: string) => readonly Macro[],
): string[] | undefined {
  const budget = { steps: STEPS_MAX }
  const texts = new Set<string>()
  // The list grows in the loop: a macro counts as undefined where it is first met, and each definition gets a later turn.
  const combinations = [new Map<string, Macro | undefined>()]
  for (const chosen of combinations) {
    const expander = new Expander(budget, (name) => {
      if (chosen.has(name)) return chosen.get(name)
      for (const macro of definitionsOf(name))
        if (combinations.push(new Map(chosen).set(name, macro)) > COMBINATIONS_MAX)
          throw new UnsupportedError()
      chosen.set(name, undefined)
      return undefined
    })
    try {
      texts.add(textOf(expander.expand(tokensOf(line), 0)))
    } catch (error) {
      if (error instanceof UnsupportedError) return undefined
      throw error
    }
  }
  return [...texts]
}

/** Macro replacement as in C11 6.10.3, for one combination of definitions. Throws UnsupportedError. */
class Expander {
  readonly #budget: { steps: number }
  readonly #macroOf: (name: string) => Macro | undefined

  constructor(budget: { steps: number }, macroOf: (name: string) => Macro | undefined) {
    this.#budget = budget
    this.#macroOf = macroOf
  }

  expand(tokens: readonly Token[], depth: number): Token[] {
    this.#spend(tokens)
    const rest = [...tokens]
    const done: Token[] = []
    for (let token = rest.shift(); token !== undefined; token = rest.shift()) {
      const { text, origins } = token
      if (UNSUPPORTED.test(text) || Math.max(depth, origins.length) > NESTING_MAX)
        throw new UnsupportedError()
      const macro = IDENTIFIER.test(text) ? this.#macroOf(text) : undefined
      const isCall =
        macro?.parameters !== undefined && rest.find((one) => !isSpace(one))?.text === '('
      // The standard leaves open whether some of these calls count as recursion.
      if (isCall && origins.includes(text)) throw new UnsupportedError()
      if (
        macro === undefined ||
        origins.includes(text) ||
        (macro.parameters !== undefined && !isCall)
      )
        done.push(token)
      else {
        const body = this.#substitute(macro, isCall ? takeArguments(rest) : [], depth)
        rest.unshift(
          ...body.map((one) => ({
            text: one.text,
            origins: [...new Set([...one.origins, ...origins, text])],
          })),
        )
      }
    }
    return done
  }

  #substitute({ parameters, body }: Macro, values: readonly Token[][], depth: number): Token[] {
    if (values.length !== (parameters?.length ?? 0)) throw new UnsupportedError()
    const isOperator = (token: Token | undefined): boolean => token?.text.startsWith('#') === true
    const tokens = tokensOf(body).filter(
      (one, at, all) => !(isSpace(one) && (isOperator(all[at - 1]) || all[at + 1]?.text === '##')),
    )
    const result: Token[] = []
    for (const [at, token] of tokens.entries()) {
      if (isOperator(token)) continue
      const [before, after] = [tokens[at - 1]?.text, tokens[at + 1]?.text]
      const value = values[parameters?.indexOf(token.text) ?? -1]
      let replacement = value ?? [token]
      if (before === '#') replacement = [{ text: JSON.stringify(textOf(replacement)), origins: [] }]
      else if (before !== '##' && after !== '##')
        replacement = value ? this.expand(value, depth + 1) : replacement
      else if (replacement.length === 0) throw new UnsupportedError()
      else if (before === '##')
        replacement = replacement.with(0, {
          text: textOf([...result.splice(-1), ...replacement.slice(0, 1)]),
          origins: [],
        })
      this.#spend(replacement)
      result.push(...replacement)
    }
    return result
  }

  #spend(tokens: readonly Token[]): void {
    this.#budget.steps -= tokens.length
    if (this.#budget.steps < 0 || tokens.some(({ text }) => text.length > TOKEN_LENGTH_MAX))
      throw new UnsupportedError()
  }
}

/** Removes a parenthesized list from the start of `rest`, and returns its arguments. */
function takeArguments(rest: Token[]): Token[][] {
  rest.splice(0, rest.findIndex(({ text }) => text === '(') + 1)
  const values: Token[][] = [[]]
  for (let depth = 0, token = rest.shift(); token !== undefined; token = rest.shift()) {
    if (token.text === '(') depth += 1
    if (token.text === ')') depth -= 1
    if (depth < 0) return values.map(trimmed)
    if (token.text === ',' && depth === 0) values.push([])
    else values.at(-1)?.push(token)
  }
  throw new UnsupportedError()
}
