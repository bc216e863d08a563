/** Types of `mesh-node` subcommands. command-table.ts lists them, and run-node.ts dispatches to them. */
import type { CommandLine } from '../../config/command-line.ts'
import type { Config } from '../../config/config.ts'
import type { Resolution } from '../../config/resolve-config.ts'
import type { NodeSystem } from '../node-system.ts'

interface Described {
  /** The subcommand as typed: one or two words. */
  readonly name: string
  /** Description for `mesh-node --help`. */
  readonly help: string
}

export interface LoadedConfig {
  readonly line: CommandLine
  readonly resolution: Resolution
  readonly config: Config
  readonly read: () => Resolution
}

/** A subcommand that parses its own flags and has its own help, so its name must precede all flags. */
export interface CustomFlagsCommand extends Described {
  readonly reads: 'its own line'
  /** Runs the subcommand and returns the exit code. `argv[0]` is the subcommand's name. */
  readonly run: (argv: readonly string[], system: NodeSystem) => Promise<number>
}

/** A subcommand that takes the daemon's flags. Configuration errors are reported before it runs. */
export interface ConfiguredCommand extends Described {
  readonly reads: 'the configuration'
  readonly run: (configured: LoadedConfig, system: NodeSystem) => Promise<number>
}

interface SimpleCommand extends Described {
  readonly reads: 'nothing'
  readonly run: (system: NodeSystem) => number
}

/** A subcommand. Its `run` returns the process exit code, or throws an error to report to the user. */
export type NodeCommand = CustomFlagsCommand | ConfiguredCommand | SimpleCommand
