/** The flags of `mesh-node`: one for each setting, each with a line of help. */
import { splitCommandLine, type OptionSyntax } from '../../base/command-line.ts'
import { MeshError } from '../../base/errors.ts'
import { closestWords } from '../../base/spelling-suggestions.ts'
import { parseBoolean } from './config-values.ts'
import { SETTINGS } from './settings.ts'

export interface CommandLine {
  readonly words: readonly string[]
  readonly flags: ReadonlyMap<string, readonly string[]>
}

/** A flag specific to one `mesh-node` subcommand, as opposed to a setting. */
export interface SubcommandFlag {
  readonly name: string
  /** Describes the value for error messages, as in `--root needs a directory`. Absent for a boolean flag. */
  readonly value?: string
  /** Whether repeated values are joined with commas. */
  readonly isList?: boolean
}

export interface SubcommandLine extends CommandLine {
  /** The last value of each subcommand flag, by name; an empty string for a boolean flag. */
  readonly own: ReadonlyMap<string, string>
}

const SWITCHES = ['help', 'version']
const SETTING_FLAGS: readonly OptionSyntax[] = [
  ...SETTINGS.map(({ flag, isSwitch }) => ({
    name: flag,
    value: isSwitch ? ('optional' as const) : ('required' as const),
  })),
  { name: 'config', value: 'required' },
  { name: 'help', short: 'h', value: 'none' },
  { name: 'version', value: 'none' },
]

/** Parses the arguments. Throws MESH0104 for a bad setting or unknown flag, and MESH0002 for a bad `own` flag. */
export function readCommandLine(
  argv: readonly string[],
  own: readonly SubcommandFlag[] = [],
): SubcommandLine {
  const forms: readonly OptionSyntax[] = [
    ...SETTING_FLAGS,
    ...own.map(({ name, value }): OptionSyntax => ({
      name,
      value: value === undefined ? 'none' : 'required',
    })),
  ]
  const { options, operands } = splitCommandLine(withJoinedTruths(argv), forms, {
    isGuarded: true,
    errorOf({ kind, name, rawName }) {
      const flag = own.find((one) => one.name === name)
      if (kind !== 'unknown')
        return new MeshError(
          flag === undefined ? 'MESH0104' : 'MESH0002',
          flag?.value === undefined ? `${rawName} ${kind}` : `${rawName} needs ${flag.value}`,
        )
      const names = forms.map((form) => form.name)
      const near = closestWords(name, names, 2).map((one) => `--${one}`)
      return new MeshError('MESH0104', `unknown flag ${rawName}`, {
        hints: [`nearest: ${near.join(', ')}`, 'all flags: mesh-node --help'],
      })
    },
  })
  const line = {
    words: operands,
    flags: new Map<string, string[]>(),
    own: new Map<string, string>(),
  }
  for (const { name, value } of options)
    if (line.own.has(name) && own.some((flag) => flag.name === name && flag.isList === true))
      line.own.set(name, `${line.own.get(name)},${value}`)
    else if (own.some((flag) => flag.name === name)) line.own.set(name, value ?? '')
    else if (SWITCHES.includes(name)) line.flags.set(name, [])
    else if (value === undefined) line.flags.set(name, ['true'])
    else line.flags.set(name, [...(line.flags.get(name) ?? []), value])
  return line
}

/** Throws MESH0002 if there are positional arguments, or settings that `command` does not use. */
export function checkCommandLine(
  command: string,
  { words, flags }: CommandLine,
  known: { readonly settings: readonly string[] | 'all'; readonly own: readonly SubcommandFlag[] },
): void {
  const [word] = words
  const help = `mesh-node ${command} --help`
  if (word !== undefined)
    throw new MeshError(
      'MESH0002',
      `mesh-node ${command} takes no argument ${JSON.stringify(word)}`,
      {
        hints: [help],
      },
    )
  const { settings } = known
  if (settings === 'all') return
  const stray = [...flags.keys()].find((flag) => !settings.includes(flag))
  if (stray === undefined) return
  const near = closestWords(stray, [...settings, ...known.own.map(({ name }) => name)], 1)
  throw new MeshError('MESH0002', `mesh-node ${command} has no flag --${stray}`, {
    hints: [`nearest: --${near.join()}`, help],
  })
}

/** Rewrites `--http-open false` to `--http-open=false`, the only form in which a boolean flag takes a value. */
function withJoinedTruths(argv: readonly string[]): string[] {
  const words: string[] = []
  for (const word of argv) {
    const before = words.at(-1) ?? ''
    const isValue =
      before.startsWith('--') && isSetting(before.slice(2)) && parseBoolean(word) !== undefined
    if (isValue) words[words.length - 1] = `${before}=${word}`
    else words.push(word)
  }
  return words
}

const isSetting = (flag: string): boolean =>
  SETTINGS.some((spec) => spec.flag === flag && spec.isSwitch)

export function flagHelp(): string[] {
  const lines = SETTINGS.map(({ flag, value, help, defaultValue, isList }) => {
    const note =
      defaultValue === '' || help.includes('(default') ? '' : ` (default: ${defaultValue})`
    return helpLine(`--${flag} ${value}`.trimEnd(), `${help}${note}${isList ? ' *' : ''}`)
  })
  return [
    ...lines,
    helpLine(
      '--config FILE',
      'read FILE and not $XDG_CONFIG_HOME/mesh/mesh.toml or /etc/mesh/mesh.toml',
    ),
    helpLine('--version', 'print the version'),
    helpLine('-h, --help', 'this text'),
    '  * may be repeated, or be a list with commas',
  ]
}

export const helpLine = (written: string, text: string): string =>
  `  ${written.padEnd(22)}  ${text}`
