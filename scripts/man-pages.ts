/** Man pages from the tables of commands, for packages. */
import { COMMANDS, COMMAND_GROUPS } from '../src/cli/dispatch/command-table.ts'
import {
  GLOBAL_OPTIONS,
  optionsOf,
  type CommandSpec,
  type OptionSpec,
} from '../src/client/invocation/command.ts'
import { nodeHelp } from '../src/node/program/commands/node-help.ts'

/** Returns the man pages by file name. */
export function manPages(version: string): Readonly<Record<string, string>> {
  return { 'mesh.1': meshPage(version), 'mesh-node.8': nodePage(version) }
}

/** Escapes text for roff. */
const plain = (text: string): string =>
  text
    .replaceAll('\\', String.raw`\e`)
    .replaceAll('-', String.raw`\-`)
    .replaceAll('…', '...')
    .replaceAll("'", String.raw`\(aq`)
    .replace(/^\./, String.raw`\&.`)

const headOf = (name: string, section: number, version: string, what: string): string[] => [
  `.TH ${name.toUpperCase()} ${section} "" "mesh ${version}"`,
  '.SH NAME',
  `${plain(name)} \\- ${what}`,
]

function meshPage(version: string): string {
  const byName = new Map(COMMANDS.map((command) => [command.name, command]))
  const groups = COMMAND_GROUPS.flatMap(([title, names]) => [
    `.SH ${title.toUpperCase()}`,
    ...names.flatMap((name) => {
      const command = byName.get(name)
      return command === undefined ? [] : commandLines(command)
    }),
  ])
  return `${[
    ...headOf('mesh', 1, version, 'build software on many machines at once'),
    '.SH SYNOPSIS',
    '.B mesh',
    '.I COMMAND',
    '[\\fIoptions\\fR] [\\fIoperands\\fR]',
    '.SH DESCRIPTION',
    'Submits derivations to the machines of a mesh, and tells what becomes of them.',
    'The daemon of a machine is',
    '.BR mesh\\-node (8).',
    ...groups,
    '.SH GLOBAL OPTIONS',
    ...GLOBAL_OPTIONS.flatMap(optionLines),
    '.SH SEE ALSO',
    '.BR mesh\\-node (8)',
  ].join('\n')}\n`
}

function commandLines(command: CommandSpec): string[] {
  const { name, operands, sentence, examples, exit } = command
  return [
    `.SS ${plain(`mesh ${name} ${operands}`.trimEnd())}`,
    plain(sentence),
    ...optionsOf(command).flatMap(optionLines),
    '.PP',
    `Exit status: ${plain(exit)}`,
    ...examples.flatMap(([line, text]) => [
      '.PP',
      '.RS',
      `.B ${plain(line)}`,
      ...(text === '' ? [] : ['.br', plain(text)]),
      '.RE',
    ]),
  ]
}

const optionLines = ({ name, short, value, text }: OptionSpec): string[] => [
  '.TP',
  `.B ${plain(`${short === undefined ? '' : `-${short}, `}--${name}${value === undefined ? '' : ` ${value}`}`)}`,
  plain(text),
]

/** Returns the man page of mesh-node, which is its help text verbatim. */
const nodePage = (version: string): string =>
  `${[
    ...headOf('mesh-node', 8, version, 'the daemon of a build mesh'),
    '.SH DESCRIPTION',
    '.nf',
    ...nodeHelp().trimEnd().split('\n').map(plain),
    '.fi',
    '.SH SEE ALSO',
    '.BR mesh (1)',
  ].join('\n')}\n`
