/**
 * The specification of a command, its argument parser and its help text. command-table.ts lists these specifications,
 * and is the only source of the help and of docs/cli.md.
 */
import { splitCommandLine } from '../../base/command-line.ts'
import { MeshError } from '../../base/errors.ts'
import type { Context } from './context.ts'
import { closestWords } from '../../base/spelling-suggestions.ts'

export interface OptionSpec {
  readonly name: string
  readonly short?: string
  /** Placeholder for the option's value in the help. Absent for a boolean flag. With two words, the option takes two, and joins them with NUL. */
  readonly value?: string
  /** Shell completions for the value, such as `auto|never` or `IMAGE`, if they do not follow from `value`. */
  readonly completes?: string
  readonly repeatable?: true
  readonly text: string
  /** The help lists options with the same `sharedText` on one line, with that text, so that it fits on a screen. */
  readonly sharedText?: string
  /** Such a line has no room for this option's name. */
  readonly isUnlisted?: true
}

export interface CommandSpec {
  readonly name: string
  /** The operands as shown in the usage line. */
  readonly operands: string
  /** Operand pattern for shell completion, if the usage line is too abbreviated or generic to derive it from. */
  readonly completes?: string
  readonly operandsMin: number
  readonly operandsMax: number
  /** Stops option parsing at the first operand, which starts a command line, so that `--` is not needed. */
  readonly isCommand?: true
  /** Treats all arguments as operands, even if they look like options, except for a lone `--help`. */
  readonly takesAll?: true
  readonly sentence: string
  readonly examples: readonly (readonly [command: string, text: string])[]
  readonly options: readonly OptionSpec[]
  readonly exit: string
  /**
   * When the command needs its own process for stdin, the terminal or signals: always, or only for live progress. Other
   * commands may run in the shared resident process (warm/warm-main.ts).
   */
  readonly process?: 'always' | 'for progress'
  /** Loads the implementation lazily, to keep startup fast. */
  readonly load: () => Promise<CommandHandler>
}

/** The part of a specification by which a command line is parsed. */
export type CommandSyntax = Omit<CommandSpec, 'sentence' | 'examples' | 'exit' | 'load'>

/** A command's implementation, which resolves to the exit code. */
export type CommandHandler = (context: Context, args: Arguments) => Promise<number>

/** Options of every command that talks to a daemon. */
export const GLOBAL_OPTIONS: readonly OptionSpec[] = [
  { name: 'data', value: 'DIR', text: 'use the daemon whose data directory is DIR' },
  { name: 'socket', value: 'PATH', text: 'use the daemon that listens at PATH' },
  { name: 'node', value: 'URL', text: 'use a remote node, https://HOST:PORT; see mesh login' },
  { name: 'standalone', text: 'need no daemon: run a private node for this command' },
  {
    name: 'color',
    value: 'WHEN',
    completes: 'auto|always|never',
    text: 'auto, always or never (default: auto)',
  },
]
const JSON_OPTION: OptionSpec = { name: 'json', text: 'the result as one line of JSON on stdout' }
const HELP_OPTION: OptionSpec = { name: 'help', short: 'h', text: 'this text' }

/** Returns all options of a command, in the order of its help text. */
export function optionsOf(spec: CommandSyntax): OptionSpec[] {
  const own = spec.options.some(({ name }) => name === 'json')
    ? spec.options
    : [...spec.options, JSON_OPTION]
  return [...own, HELP_OPTION]
}

/** The parsed and validated arguments of one invocation. */
export class Arguments {
  readonly #values: ReadonlyMap<string, readonly string[]>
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

  /** Returns whether the command itself defines the option, as opposed to inheriting a global option. */
  hasOwn(name: string): boolean {
    return this.#spec.options.some((option) => option.name === name)
  }

  /** Returns a copy with different operands, such as those after a subcommand. */
  withOperands(operands: readonly string[]): Arguments {
    return new Arguments(this.#values, operands, this.#spec)
  }
  withValue(name: string, value: string): Arguments {
    return new Arguments(new Map([...this.#values, [name, [value]]]), this.operands, this.#spec)
  }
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
  /** Returns the last value given for the option. */
  text(name: string): string | undefined {
    return this.#values.get(name)?.at(-1)
  }
  all(name: string): readonly string[] {
    return this.#values.get(name) ?? []
  }
  /** Returns the operand at `index`, which the command table must declare as required. */
  operand(index: number): string {
    const operand = this.operands[index]
    if (operand === undefined) throw new MeshError('MESH0001', `operand ${index} is missing`)
    return operand
  }
  /** Parses the option's value. Throws MESH0002 if `parse` returns undefined. */
  parsed<T>(name: string, parse: (text: string) => T | undefined, expected: string): T | undefined {
    const text = this.text(name)
    if (text === undefined) return undefined
    const value = parse(text)
    if (value === undefined)
      throw new MeshError('MESH0002', `--${name} ${text}: expected ${expected}`)
    return value
  }
}

/** Returns the index of the command name, skipping global options and their values. */
export function commandIndex(argv: readonly string[]): number | undefined {
  for (let at = 0; at < argv.length; at++) {
    const arg = argv[at] ?? ''
    if (!arg.startsWith('-')) return at
    if (GLOBAL_OPTIONS.some(({ name, value }) => value !== undefined && arg === `--${name}`)) at++
  }
  return undefined
}

/** Parses the arguments around the command name, which is at index `at`. Throws MESH0002. */
export function readCommandLine(
  spec: CommandSyntax,
  argv: readonly string[],
  at: number,
): Arguments {
  // make has no such option, so `mesh make --standalone` can only mean that of mesh.
  const ownCount = spec.takesAll === true && argv[at + 1] === '--standalone' ? 1 : 0
  const own = [...argv.slice(0, at), ...argv.slice(at + 1, at + 1 + ownCount)]
  const rest = argv.slice(at + 1 + ownCount)
  const isVerbatim = spec.takesAll === true && !/^(?:-h|--help)$/.test(rest.join(' '))
  return readArguments(spec, [...own, ...(isVerbatim ? ['--'] : []), ...rest])
}

/** Parses the arguments after the command name. Throws MESH0002, with two suggestions for an unknown flag. */
export function readArguments(spec: CommandSyntax, args: readonly string[]): Arguments {
  const options = [...optionsOf(spec), ...GLOBAL_OPTIONS]
  const wrong = (text: string): MeshError => new MeshError('MESH0002', `mesh ${spec.name}: ${text}`)
  const formOf = (name: string): OptionSpec | undefined =>
    options.find((option) => option.name === name)
  const { options: given, operands } = splitCommandLine(
    withJoinedPairs(args, options, wrong),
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
        const [first, second] = closestWords(name, names, 2)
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

/** Turns `--name A B` into one word, for each option with two values. */
function withJoinedPairs(
  args: readonly string[],
  options: readonly OptionSpec[],
  wrong: (text: string) => MeshError,
): readonly string[] {
  const pairs = options.filter(({ value = '' }) => /^[A-Z]+ [A-Z]+$/.test(value))
  if (pairs.length === 0) return args
  const words = [...args]
  for (let at = 0; at < words.length && words[at] !== '--'; at++) {
    const option = pairs.find(({ name }) => words[at]?.split('=')[0] === `--${name}`)
    if (option === undefined) continue
    const values = words.splice(at + 1, 2)
    if (values.length < 2 || words[at]?.includes('='))
      throw wrong(`--${option.name} needs two values: ${option.value}`)
    words[at] += `=${values.join('\0')}`
  }
  return words
}

/** Help texts begin at this column (counted from 0). */
const OPTION_TEXT_COLUMN = 25

/** Returns a command's help text, at most 24 lines. */
export function helpOf(spec: CommandSpec): string[] {
  const words = spec.takesAll === true ? ['[options]', spec.name] : [spec.name, '[options]']
  const examplesWidth = Math.max(...spec.examples.map(([command]) => command.length)) + 2
  return [
    `Usage: mesh ${[...words, spec.operands].join(' ').trimEnd()}`,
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
    typeof key === 'string'
      ? `      ${group
          .filter((one) => !one.isUnlisted)
          .map(longFlagOf)
          .join(', ')}  ${key}`
      : optionLine(key),
  )
}

export function optionLine(option: OptionSpec): string {
  const flags = `${option.short === undefined ? '    ' : `-${option.short}, `}${longFlagOf(option)}`
  return `  ${flags}`.padEnd(OPTION_TEXT_COLUMN - 1) + ` ${option.text}`
}

function longFlagOf({ name, value }: OptionSpec): string {
  return value === undefined ? `--${name}` : `--${name} ${value}`
}
