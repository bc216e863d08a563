/** The context of a command: streams, environment and clock. Created by main.ts or by tests. */
import type { Clock } from '../../base/clock.ts'
import type { Random } from '../../base/random.ts'
import { wordWrapLines } from '../../base/word-wrap.ts'
import type { Style } from '../text/style.ts'

export interface Output {
  /** Writes immediately. The promise resolves when the stream can accept more data. */
  write(text: string | Uint8Array): Promise<void>
  readonly isTty: boolean
  /** Returns the current terminal width, or undefined if the output is not a terminal. */
  columns(): number | undefined
  /** Returns the current terminal height, or undefined if the output is not a terminal. */
  rows(): number | undefined
  readonly style: Style
  onResize(listener: () => void): void
}

/** The node that `--standalone` keeps running for a command. */
export interface PrivateNode {
  /** Has the node cancel this request if the command ends first. */
  claim(requestId: string): void
}

export interface Context {
  readonly clock: Clock
  readonly random: Random
  readonly env: Readonly<Record<string, string | undefined>>
  readonly cwd: string
  /** The process that the user started. It differs from `process.pid` in the resident process. */
  readonly pid: number
  readonly stdout: Output
  readonly stderr: Output
  readonly stdin: NodeJS.ReadStream
  /** Calls `listener` on each Ctrl-C or SIGTERM instead of exiting, until disposed. */
  onInterrupt(listener: () => void): Disposable
  /**
   * Returns whether to print a notice, so that commands in one process do not all repeat it. Undefined if the command
   * has its own process.
   */
  readonly isDue?: (line: string) => boolean
  /** Aborts when the caller disconnects, for commands that run in a shared process. */
  readonly gone?: AbortSignal
  /** Why mesh-client.c has not given this build or compile to the resident process. */
  readonly noResident?: string | undefined
  readonly privateNode?: PrivateNode
  /**
   * Runs a program in place of this command, with the same terminal, signals and streams. Returns the exit code, unless
   * the process was replaced by exec. Disposes `held` when the program exits.
   */
  become(words: readonly string[], held?: Disposable): Promise<number>
  leave(code: number): never
}

export async function printLines(output: Output, lines: readonly string[]): Promise<void> {
  if (lines.length > 0) await output.write(`${lines.join('\n')}\n`)
}

/** Prints tabular lines, word-wrapped to the terminal width. */
export const printWrapped = (output: Output, lines: readonly string[]): Promise<void> =>
  printLines(output, wordWrapLines(lines, output.columns()))

export function printJson(output: Output, value: unknown): Promise<void> {
  return output.write(`${JSON.stringify(value)}\n`)
}
