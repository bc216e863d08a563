/**
 * Dispatches a `mesh` command line independently of the process: finds the command, runs it, and converts errors to a
 * message and an exit code.
 *
 * Imports only what `mesh version` needs; commands load the rest lazily.
 */
import { EXIT, MeshError } from '../../base/errors.ts'
import { spellingSuggestions } from '../../base/spelling-suggestions.ts'
import { COMMANDS, COMMAND_GROUPS, COMMAND_SYNONYMS } from './command-table.ts'
import {
  commandIndex,
  GLOBAL_OPTIONS,
  helpOf,
  optionLine,
  readCommandLine,
  type Arguments,
  type CommandSpec,
} from '../../client/invocation/command.ts'
import {
  printWrapped,
  printJson,
  printLines,
  type Context,
} from '../../client/invocation/context.ts'
import { errorJson } from '../../base/error-report.ts'
import { errorLines, toClientErrorReport } from '../../client/invocation/report-error.ts'

/** Runs a command line and returns the exit code. `argv` excludes the program name. */
export async function runCommandLine(context: Context, argv: readonly string[]): Promise<number> {
  try {
    return await findAndRun(context, argv)
  } catch (error) {
    return await printCommandError(context, argv, error)
  }
}

/** Prints a fatal or uncaught error and returns its exit code. */
export async function printCommandError(
  context: Context,
  argv: readonly string[],
  error: unknown,
): Promise<number> {
  const report = toClientErrorReport(error)
  if (wantsJson(argv)) await printJson(context.stdout, errorJson(report))
  else await printLines(context.stderr, errorLines(report, context.stderr.style))
  return report.exit
}

/** Returns the specification of the command in `argv`, or undefined for an unknown command. */
export function findCommandSpec(argv: readonly string[]): CommandSpec | undefined {
  const name = nameAt(argv, commandIndex(argv))
  return COMMANDS.find((command) => command.name === name)
}

function nameAt(argv: readonly string[], at: number | undefined): string | undefined {
  const word = at === undefined ? undefined : argv[at]
  return word !== undefined && Object.hasOwn(COMMAND_SYNONYMS, word) ? COMMAND_SYNONYMS[word] : word
}

async function findAndRun(context: Context, given: readonly string[]): Promise<number> {
  // Accept the conventional version flags.
  const argv = given[0] === '--version' || given[0] === '-V' ? ['version'] : given
  const at = commandIndex(argv)
  const name = nameAt(argv, at)
  if (argv.length === 0) {
    await printWrapped(context.stderr, overview())
    return EXIT.usage
  }
  if (at === undefined || name === undefined || name === 'help') {
    const topic = COMMANDS.find((command) => name === 'help' && command.name === argv.at(-1))
    if (name !== 'help' && !argv.includes('-h') && !argv.includes('--help'))
      throw new MeshError('MESH0002', 'a command is missing', { hints: ['mesh --help'] })
    await printWrapped(context.stdout, topic === undefined ? overview() : helpOf(topic))
    return EXIT.ok
  }
  const spec = COMMANDS.find((command) => command.name === name)
  if (spec === undefined)
    throw new MeshError('MESH0002', `there is no command ${JSON.stringify(name)}`, {
      hints: await hintsFor(name),
    })
  const args = readCommandLine(spec, argv, at)
  if (args.flag('help')) {
    await printWrapped(context.stdout, helpOf(spec))
    return EXIT.ok
  }
  if (!args.flag('standalone')) return await runCommand(spec, context, args)
  const { runStandalone } = await import('./run-standalone.ts')
  return await runStandalone(spec.name, context, args, (...call) => runCommand(spec, ...call))
}

async function runCommand(spec: CommandSpec, context: Context, args: Arguments): Promise<number> {
  try {
    return await (
      await spec.load()
    )(context, args)
  } catch (error) {
    if (error instanceof MeshError && error.code === 'MESH0502') {
      const { reportCorruptBlob } = await import('../../client/api/digest-mismatch.ts')
      // The original error is reported in any case.
      await reportCorruptBlob(error, context, args).catch(() => undefined)
    }
    throw error
  }
}

async function hintsFor(name: string): Promise<string[]> {
  const { isCompiler } = await import('../../compile/cc/command/compile-command.ts')
  // Some build tools split CC and run `mesh COMPILER`. This hint ends up in their logs.
  if (isCompiler(name))
    return [
      `mesh cc ${name} has the mesh compile`,
      'for a tool that wants one program as its compiler, use mesh with -- COMMAND: docs/compilers.md',
    ]
  const names = COMMANDS.map((command) => command.name)
  const [close] = spellingSuggestions(name, names)
  return [close === undefined ? 'mesh --help' : `did you mean "mesh ${close}"?`]
}

function overview(): string[] {
  const nameWidth = Math.max(...COMMANDS.map(({ name }) => name.length))
  return [
    'Usage: mesh COMMAND [options]',
    '',
    'The client of a content-addressed distributed build mesh.',
    ...COMMAND_GROUPS.flatMap(([title, names]) => [
      '',
      `${title}:`,
      ...names.map((name) => {
        const sentence = COMMANDS.find((command) => command.name === name)?.sentence ?? ''
        return `  ${name.padEnd(nameWidth)}  ${sentence}`
      }),
    ]),
    '',
    'Options of every command (mesh COMMAND --help shows its own):',
    ...GLOBAL_OPTIONS.map(optionLine),
  ]
}

/** True when the caller wants JSON, also when the command line could not be read. */
function wantsJson(argv: readonly string[]): boolean {
  const end = argv.indexOf('--')
  return argv.slice(0, end === -1 ? undefined : end).includes('--json')
}
