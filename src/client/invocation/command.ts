/**
 * The specification of a command, its argument parser and its help text. command-table.ts lists these specifications,
 * and is the only source of the help and of docs/cli.md.
 */
import { splitCommandLine } from '../../base/command-line.ts'
import { MeshError } from '../../base/errors.ts'
import type { Context } from './context.ts'
import { nearestOf } from '../../base/nearest.ts'

export interface OptionSpec {
  readonly name: string
  readonly short?: string
  /** Placeholder of its value; an option without one is a flag. */
  readonly value?: string
  /** The values that a shell offers for the option, where `value` does not name them: `auto|never`, or `IMAGE`. */
  readonly completes?: string
  readonly repeatable?: true
  readonly text: string
  /** The help lists options with the same `sharedText` on one line, with that text, so that it fits on a screen. */
  readonly sharedText?: string
}

export interface CommandSpec {
  readonly name: string
  /** What follows the name in the usage line, after the options. */
  readonly operands: string
  /** The operands for the shell to complete, where the usage line is shortened or says only NAME. */
  readonly completes?: string
  readonly operandsMin: number
  readonly operandsMax: number
  /** The first operand is a command, and what follows it belongs to that, without `--` between them. */
  readonly isCommand?: true
  /** All words after the name are operands, also those that look like options, except `--help` alone. */
  readonly takesAll?: true
  /** One sentence. */
  readonly sentence: string
  readonly examples: readonly (readonly [command: string, text: string])[]
  readonly options: readonly OptionSpec[]
  readonly exit: string
  /**
   * The command reads standard input, or handles the terminal or signals of its process: always, or where it has live
   * progress. Others may run in a process with others (warm/warm-main.ts).
   */
  readonly process?: 'always' | 'for progress'
  /** Loads the code only when the command runs: start-up time counts. */
  readonly load: () => Promise<CommandRun>
}

/** Resolves to the exit code. */
export type CommandRun = (context: Context, args: Arguments) => Promise<number>

/** Options of every command that talks to a daemon. */
export const GLOBAL_OPTIONS: readonly OptionSpec[] = [
  { name: 'data', value: 'DIR', text: 'use the daemon whose data directory is DIR' },
  { name: 'socket', value: 'PATH', text: 'use the daemon that listens at PATH' },
  { name: 'node', value: 'URL', text: 'use a remote node, https://HOST:PORT; see mesh login' },
  {
    name: 'color',
    value: 'WHEN',
    completes: 'auto|always|never',
    text: 'auto, always or never (default: auto)',
  },
]
const JSON_OPTION: OptionSpec = { name: 'json', text: 'the result as one line of JSON on stdout' }
const HELP_OPTION: OptionSpec = { name: 'help', short: 'h', text: 'this text' }

/** All options of a command in the order of its help. */
export function optionsOf(spec: CommandSpec): OptionSpec[] {
  const own = spec.options.some(({ name }) => name === 'json')
    ? spec.options
    : [...spec.options, JSON_OPTION]
  return [...own, HELP_OPTION]
}

/** The arguments of one call, checked against its options. */
export class Arguments {
  readonly #values: ReadonlyMap<string, readonly string[]>
  /** What is no option. */
  readonly operands: readonly string[]
  readonly #spec: Pick<CommandSpec, 'options'>

  constructor(
    values: ReadonlyMap<string, readonly string[]>,
    operands: readonly string[],
    spec: Pick<CommandSpec, 'options'> = { options: [] },
  ) {
    this.#values = values
    this.operands = operands
    this.#spec = spec
  }

  /** Whether the command gives the option a meaning of its own. */
  hasOwn(name: string): boolean {
    return this.#spec.options.some((option) => option.name === name)
  }

  /** The same call with other operands: what is behind a verb. */
  withOperands(operands: readonly string[]): Arguments {
    return new Arguments(this.#values, operands, this.#spec)
  }
  /** The same call as if `--name value` had been given as well. */
  withValue(name: string, value: string): Arguments {
    return new Arguments(new Map([...this.#values, [name, [value]]]), this.operands, this.#spec)
  }
  /** The same call as if `--name` had not been given. */
  without(name: string): Arguments {
    return new Arguments(
      new Map([...this.#values].filter(([given]) => given !== name)),
      this.operands,
      this.#spec,
    )
  }

  flag(name: string): boolean {
    return this.#values.has(name)
  }
  /** The last value given. */
  text(name: string): string | undefined {
    return this.#values.get(name)?.at(-1)
  }
  all(name: string): readonly string[] {
    return this.#values.get(name) ?? []
  }
  /** The operand at `index`, which the table of commands guarantees. */
  operand(index: number): string {
    const operand = this.operands[index]
    if (operand === undefined) throw new MeshError('MESH0001', `operand ${index} is missing`)
    return operand
  }
  /** The value parsed by `parse`; MESH0002 where that gives undefined. */
  parsed<T>(name: string, parse: (text: string) => T | undefined, expected: string): T | undefined {
    const text = this.text(name)
    if (text === undefined) return undefined
    const value = parse(text)
    if (value === undefined)
      throw new MeshError('MESH0002', `--${name} ${text}: expected ${expected}`)
    return value
  }
}

/** Reads `args`, which stand behind the command's name. Throws MESH0002 with the two nearest flags. */
export function readArguments(spec: CommandSpec, args: readonly string[]): Arguments {
  const options = [...optionsOf(spec), ...GLOBAL_OPTIONS]
  const wrong = (text: string): MeshError => new MeshError('MESH0002', `mesh ${spec.name}: ${text}`)
  const formOf = (name: string): OptionSpec | undefined =>
    options.find((option) => option.name === name)
  const { options: given, operands } = splitCommandLine(
    args,
    options.map(({ name, short, value }) => ({
      name,
      short,
      value: value === undefined ? 'none' : 'required',
    })),
    {
      isCommand: spec.isCommand === true,
      errorOf({ kind, name, rawName }) {
        if (kind === 'needs a value') return wrong(`${rawName} ${kind}: ${formOf(name)?.value}`)
        if (kind === 'takes no value') return wrong(`${rawName} ${kind}`)
        const names = options.map((option) => option.name)
        const [first, second] = nearestOf(name, names, 2)
        const text = `unknown option ${rawName}; the nearest are --${first} and --${second}`
        return spec.operands.startsWith('-- ')
          ? wrong(
              `${text}. Options of the command itself follow --: mesh ${spec.name} -- COMMAND ${rawName}`,
            )
          : wrong(text)
      },
    },
  )
  const values = new Map<string, string[]>()
  for (const { name, rawName, value = '' } of given) {
    const before = values.get(name)
    const option = formOf(name)
    if (before === undefined) values.set(name, [value])
    else if (option?.repeatable) before.push(value)
    else if (option?.value !== undefined) throw wrong(`${rawName} is given twice`)
  }
  const color = values.get('color')?.[0]
  if (color !== undefined && !['auto', 'always', 'never'].includes(color))
    throw new MeshError('MESH0002', `--color ${color}: expected auto, always or never`)
  if (
    !values.has('help') &&
    (operands.length < spec.operandsMin || operands.length > spec.operandsMax)
  )
    throw new MeshError(
      'MESH0002',
      operands.length < spec.operandsMin
        ? `mesh ${spec.name}: ${spec.operands} is missing`
        : `mesh ${spec.name}: ${JSON.stringify(operands[spec.operandsMax])} is one argument too many`,
      { hints: [`mesh ${spec.name} --help`] },
    )
  return new Arguments(values, operands, spec)
}

/** Help texts begin at this column (counted from 0). */
const OPTION_TEXT_COLUMN = 25

/** The help of one command: at most 24 lines. */
export function helpOf(spec: CommandSpec): string[] {
  const examplesWidth = Math.max(...spec.examples.map(([command]) => command.length)) + 2
  return [
    `Usage: mesh ${[spec.name, '[options]', spec.operands].join(' ').trimEnd()}`,
    '',
    spec.sentence,
    '',
    'Examples:',
    ...spec.examples.map(([command, text]) =>
      `  ${command.padEnd(examplesWidth)}${text}`.trimEnd(),
    ),
    '',
    'Options:',
    ...optionLines(optionsOf(spec)),
    '',
    `Exit status: ${spec.exit}`,
  ]
}

function optionLines(options: readonly OptionSpec[]): string[] {
  const lines = Map.groupBy(options, (option) => option.sharedText ?? option)
  return [...lines].map(([key, group]) =>
    typeof key === 'string' ? `      ${group.map(longFlagOf).join(', ')}  ${key}` : optionLine(key),
  )
}

export function optionLine(option: OptionSpec): string {
  const flags = `${option.short === undefined ? '    ' : `-${option.short}, `}${longFlagOf(option)}`
  return `  ${flags}`.padEnd(OPTION_TEXT_COLUMN - 1) + ` ${option.text}`
}

function longFlagOf({ name, value }: OptionSpec): string {
  return value === undefined ? `--${name}` : `--${name} ${value}`
}
