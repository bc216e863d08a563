/** Runs a `mesh-node` command line, and turns errors into messages and exit codes. */
import {
  errorJson,
  errorLines,
  toErrorReport,
  type ErrorReport,
  type SystemErrorCodeMap,
} from '../../base/error-report.ts'
import { EXIT, hasCode, MeshError } from '../../base/errors.ts'
import { wordWrapText } from '../../base/word-wrap.ts'
import { closestWords } from '../../base/spelling-suggestions.ts'
import { COMMANDS } from './commands/command-table.ts'
import type { NodeCommand, CustomFlagsCommand } from './commands/node-command.ts'
import { nodeHelp } from './commands/node-help.ts'
import { readCommandLine, type CommandLine } from '../config/command-line.ts'
import { resolveConfig, type ResolvedConfig } from '../config/resolve-config.ts'
import { MissingMembershipError } from './join/has-joined.ts'
import type { ProcessServices } from './node-system.ts'
import { packageVersion } from '../../io/package-version.ts'

/** System errors that are reported as configuration errors, since addresses and paths come from the configuration. */
const SYSTEM_ERRORS: SystemErrorCodeMap = {
  EADDRINUSE: 'MESH0103',
  EADDRNOTAVAIL: 'MESH0104',
  EACCES: 'MESH0104',
  EPERM: 'MESH0104',
  EROFS: 'MESH0104',
}
const textOf = (report: ErrorReport): string => `${errorLines(report).join('\n')}\n`

/** Resolves to the exit code of the process. */
export async function runNode(argv: readonly string[], system: ProcessServices): Promise<number> {
  const own = COMMANDS.filter(hasOwnLine).find(({ name }) => name === argv[0])
  try {
    return own === undefined
      ? await runLine(readCommandLine(argv), system)
      : await own.run(argv, system)
  } catch (error) {
    const report = toErrorReport(error, SYSTEM_ERRORS)
    system.err(textOf(report))
    if (own !== undefined && argv.includes('--json'))
      system.out(`${JSON.stringify(errorJson(report))}\n`)
    const isService = system.env['NOTIFY_SOCKET'] !== undefined
    return isService && mayComeLater(error) ? EXIT.temporary : report.exit
  }
}

/** At boot, a disk, an address or a name may come after the service, which systemd must then start again. */
const mayComeLater = (error: unknown): boolean =>
  error instanceof MissingMembershipError ||
  hasCode(error, 'EADDRNOTAVAIL', 'ENOTFOUND', 'EAI_AGAIN') ||
  (error instanceof Error && error.cause !== undefined && mayComeLater(error.cause))

const hasOwnLine = (command: NodeCommand): command is CustomFlagsCommand =>
  command.reads === 'its own line'

async function runLine(line: CommandLine, system: ProcessServices): Promise<number> {
  if (line.flags.has('help')) {
    system.out(wordWrapText(nodeHelp(), system.columns))
    return EXIT.ok
  }
  if (line.flags.has('version')) {
    system.out(`mesh-node ${packageVersion()}\n`)
    return EXIT.ok
  }
  const command = commandOf(line.words.join(' ') || 'run')
  switch (command.reads) {
    case 'nothing':
      return command.run(system)
    case 'its own line':
      throw new MeshError('MESH0002', `${command.name} stands before all flags`, {
        hints: [`mesh-node ${command.name} --help`],
      })
    case 'the configuration': {
      const read = (): ResolvedConfig => resolveConfig(line, system.env, system.io)
      const resolution = read()
      if (resolution.config !== undefined)
        return command.run({ line, resolution, config: resolution.config, read }, system)
      for (const problem of resolution.problems)
        system.err(textOf(toErrorReport(problem, SYSTEM_ERRORS)))
      return resolution.problems[0]?.exit ?? EXIT.usage
    }
  }
}

function commandOf(name: string): NodeCommand {
  const command = COMMANDS.find((each) => each.name === name)
  if (command !== undefined) return command
  const names = COMMANDS.map((each) => each.name)
  const [near] = closestWords(name, names, 1)
  throw new MeshError('MESH0002', `there is no command ${JSON.stringify(name)}`, {
    hints: [`did you mean "mesh-node ${near}"?`, 'mesh-node --help'],
  })
}
