/** What the commands of `mesh-node` ask of their process and its machine. main.ts has the real one, tests a small one. */
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import type { Random } from '../../base/random.ts'
import type { ConfigIo, Env } from '../config/config-io.ts'
import type { NodeFile } from '../../wire/machines/node-file.ts'
import type { Config } from '../config/config.ts'
import type { Terminal } from './setup/terminal.ts'

export interface DaemonDeps {
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
  /** Replaces the process by a new start with the same settings. */
  readonly restart?: (() => void) | undefined
}

export interface Daemon {
  /** The content of node.json. */
  readonly ready: NodeFile
  /** How builds run here, for people. */
  readonly summary: readonly string[]
  /** The daemon started as a root that waits for the leader to fail. */
  readonly isStandby?: boolean
  /** Resolves with the reason if the daemon cannot go on. */
  readonly failed?: Promise<unknown>
  /** Applies the settings of `config` that may change while the node runs, and looks at the machine again. */
  reload(config: Config): Promise<void>
  /** Lets running builds end, and takes nothing new. Waits for nothing any more when `signal` ends. */
  drain(signal: AbortSignal): Promise<void>
  /** The number of attempts that have not ended here. */
  running(): number
  /** Ends running builds and tells their owner, which has them run elsewhere at once. */
  handBack(): Promise<void>
  /** Ends everything. Idempotent. */
  stop(): Promise<void>
}

export type StartDaemon = (deps: DaemonDeps, config: Config) => Promise<Daemon>

export type Signal = 'SIGTERM' | 'SIGINT'

/** The process and its machine. */
export interface NodeSystem {
  readonly env: Env
  readonly io: ConfigIo
  readonly clock: Clock
  readonly random: Random
  readonly pid: number
  readonly out: (text: string) => void
  /** Of the terminal that `out` writes to; undefined where that is none. */
  readonly columns?: number | undefined
  readonly err: (text: string) => void
  /**
   * Reads all of stdin and keeps blanks at both ends. Throws MESH0211 for more than `bytesMax` bytes, MESH0201 for
   * input that is not valid text.
   */
  readonly readInput: (bytesMax: number) => Promise<string>
  readonly createLogger: (options: Config['log']) => Promise<Logger>
  /** Loads libp2p and all the rest; nothing else here does. */
  readonly loadDaemon: () => Promise<{ readonly startDaemon: StartDaemon }>
  readonly onSignal: (listener: (signal: Signal) => void) => void
  /** SIGHUP. */
  readonly onReload?: (listener: () => void) => void
  /** Undefined when nobody can be asked. */
  readonly openTerminal?: () => Terminal | undefined
  /** What nobody caught. */
  readonly onCrash: (listener: (error: unknown) => void) => void
  /** Replaces the program of this process by mesh-node with these arguments. */
  readonly replace?: (argv: readonly string[]) => void
  /** Ends the process at once. */
  readonly exit: (code: number) => void
}
