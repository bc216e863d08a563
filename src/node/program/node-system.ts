/** The process and OS interface of the `mesh-node` commands. main.ts implements it; tests use a fake. */
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import type { Random } from '../../base/random.ts'
import type { ConfigIo, Env } from '../config/config-io.ts'
import type { DaemonInfoFile } from '../../wire/machines/node-file.ts'
import type { LendingPolicy } from '../../worker/lending/lending-policy.ts'
import type { HolderIndex } from '../blobs/blob-index-client.ts'
import type { BlobTransfers } from '../blobs/blobs.ts'
import type { Config } from '../config/config.ts'
import type { ActiveRequests } from '../process/command-holds.ts'
import type { Terminal } from './setup/terminal.ts'

export interface DaemonDeps {
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
  /** Default: compiles move while that pays. */
  readonly lendingPolicy?: LendingPolicy | undefined
  /** Stands between the node and the index of who has which blob. */
  readonly wrapHolderIndex?: ((index: HolderIndex) => HolderIndex) | undefined
  /** Re-executes the process with the same settings. */
  readonly restart?: (() => void) | undefined
}

export interface Daemon {
  readonly ready: DaemonInfoFile
  /** Human-readable description of how this node runs builds. */
  readonly summary: readonly string[]
  /** Whether the daemon started as a standby root, which waits for the leader to fail. */
  readonly isStandby?: boolean
  /** Resolves with the reason if the daemon cannot go on. */
  readonly failed?: Promise<unknown>
  /** The unfinished requests that this node coordinates. Absent for a root that is elected. */
  readonly requests?: ActiveRequests
  /** Fetches and locates blobs as this node. Absent for a root that is elected. */
  readonly blobs?: Pick<BlobTransfers, 'obtain' | 'index'>
  /** Evicts down to the default quota of a private node. Absent for a root that is elected. */
  readonly trimStore?: () => Promise<void>
  /** Applies the settings that can change at run time, and probes the machine again. */
  reload(config: Config): Promise<void>
  /** Stops accepting work and waits for running builds, or until `signal` aborts. */
  drain(signal: AbortSignal): Promise<void>
  running(): number
  /** Stops running builds and notifies their coordinator, which reschedules them immediately. */
  handBack(): Promise<void>
  /** Shuts the daemon down. Idempotent. */
  stop(): Promise<void>
}

export type StartDaemon = (deps: DaemonDeps, config: Config) => Promise<Daemon>

export type Signal = 'SIGTERM' | 'SIGINT'

export interface ProcessServices {
  readonly env: Env
  readonly io: ConfigIo
  readonly clock: Clock
  readonly random: Random
  readonly pid: number
  readonly out: (text: string) => void
  /** Terminal width of stdout; undefined if stdout is not a terminal. */
  readonly columns?: number | undefined
  readonly err: (text: string) => void
  /**
   * Reads all of stdin and keeps blanks at both ends. Throws MESH0211 for more than `bytesMax` bytes, MESH0201 for
   * input that is not valid text.
   */
  readonly readInput: (bytesMax: number) => Promise<string>
  readonly createLogger: (options: Config['log']) => Promise<Logger>
  /** Imports the daemon and libp2p, which are slow to load. */
  readonly loadDaemon: () => Promise<{ readonly startDaemon: StartDaemon }>
  readonly onSignal: (listener: (signal: Signal) => void) => void
  readonly onReload?: (listener: () => void) => void
  /** Opens the terminal for prompts, or returns undefined if there is none. */
  readonly openTerminal?: () => Terminal | undefined
  /** Registers a handler for uncaught exceptions and unhandled rejections. */
  readonly onCrash: (listener: (error: unknown) => void) => void
  /** Re-executes mesh-node in this process with the given arguments. */
  readonly replace?: (argv: readonly string[]) => void
  readonly exit: (code: number) => void
}
