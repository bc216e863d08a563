/** Splits a command line into options and operands. Callers validate the values. */
import { parseArgs } from 'node:util'

export interface OptionSyntax {
  readonly name: string
  /** The one-letter spelling, such as `n` for `-n`. */
  readonly short?: string | undefined
  /** `optional` for a switch that also takes `--name=false`. */
  readonly value: 'none' | 'optional' | 'required'
}

interface GivenOption {
  readonly name: string
  /** The option as typed: `--name` or `-n`. */
  readonly rawName: string
  readonly value: string | undefined
}

export interface OptionProblem extends GivenOption {
  readonly kind: 'unknown' | 'needs a value' | 'takes no value'
}

export interface SplitCommandLine {
  readonly options: readonly GivenOption[]
  readonly operands: readonly string[]
}

/**
 * Parses `argv`, and throws `errorOf(problem)` for the first problem. `isGuarded` treats a separate value that starts
 * with `--` as missing. With `isCommand`, option parsing stops at the first operand.
 */
export function splitCommandLine(
  argv: readonly string[],
  forms: readonly OptionSyntax[],
  {
    errorOf,
    isGuarded = false,
    isCommand = false,
  }: {
    readonly errorOf: (problem: OptionProblem) => Error
    readonly isGuarded?: boolean
    readonly isCommand?: boolean
  },
): SplitCommandLine {
  // parseArgs reads `-I/a/path` as a group of short options, and would take milliseconds for a compiler's arguments.
  const isOperand = (word: string, at: number): boolean =>
    !word.startsWith('-') && (argv[at - 1] === '--' || argv[at - 1]?.startsWith('-') !== true)
  const { tokens } = parseArgs({
    args: argv.slice(0, (isCommand && argv.findIndex(isOperand) + 1) || undefined),
    options: Object.fromEntries(
      forms.map(({ name, short, value }) => [
        name,
        {
          type: value === 'required' ? ('string' as const) : ('boolean' as const),
          multiple: true,
          ...(short === undefined ? {} : { short }),
        },
      ]),
    ),
    strict: false,
    allowPositionals: true,
    tokens: true,
  })
  const options: GivenOption[] = []
  const operands: string[] = []
  for (const token of tokens) {
    if (token.kind === 'positional' && isCommand)
      return { options, operands: argv.slice(token.index) }
    if (token.kind === 'positional') operands.push(token.value)
    if (token.kind !== 'option') continue
    const { name, rawName, value, inlineValue } = token
    const form = forms.find((one) => one.name === name)
    const isForgotten = value === undefined || (isGuarded && !inlineValue && value.startsWith('--'))
    const given = { name, rawName, value }
    if (form === undefined) throw errorOf({ kind: 'unknown', ...given })
    if (form.value === 'required' && isForgotten) throw errorOf({ kind: 'needs a value', ...given })
    if (form.value === 'none' && value !== undefined)
      throw errorOf({ kind: 'takes no value', ...given })
    options.push(given)
  }
  return { options, operands }
}
