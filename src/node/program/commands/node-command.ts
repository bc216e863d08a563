/** Types of `mesh-node` subcommands. command-table.ts lists them, and run-node.ts dispatches to them. */
import type { CommandLine } from '../../config/command-line.ts'
import type { Config } from '../../config/config.ts'
import type { ResolvedConfig } from '../../config/resolve-config.ts'
import type { ProcessServices } from '../node-system.ts'

interface Described {
  /** The subcommand as typed: one or two words. */
  readonly name: string
  /** Description for `mesh-node --help`. */
  readonly help: string
}

export interface LoadedConfig {
  readonly line: CommandLine
  readonly resolution: ResolvedConfig
  readonly config: Config
  readonly read: () => ResolvedConfig
}

/** A subcommand that parses its own flags and has its own help, so its name must precede all flags. */
export interface CustomFlagsCommand extends Described {
  readonly reads: 'its own line'
  /** Runs the subcommand and returns the exit code. `argv[0]` is the subcommand's name. */
  readonly run: (argv: readonly string[], system: ProcessServices) => Promise<number>
}

/** A subcommand that takes the daemon's flags. Configuration errors are reported before it runs. */
export interface CommandWithConfig extends Described {
  readonly reads: 'the configuration'
  readonly run: (configured: LoadedConfig, system: ProcessServices) => Promise<number>
}

interface SimpleCommand extends Described {
  readonly reads: 'nothing'
  readonly run: (system: ProcessServices) => number
}

/** A subcommand. Its `run` returns the process exit code, or throws an error to report to the user. */
export type NodeCommand = CustomFlagsCommand | CommandWithConfig | SimpleCommand
