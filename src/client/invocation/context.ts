/** What a command works with: streams, environment, clock. Built once by main.ts; tests build their own. */
import type { Clock } from '../../base/clock.ts'
import type { Random } from '../../base/random.ts'
import { fold } from '../../base/fold.ts'
import { displayWidth, type Style } from '../text/style.ts'

export interface Output {
  /** Writes now; on a slow reader the promise waits until more may be written. */
  write(text: string | Uint8Array): Promise<void>
  readonly isTty: boolean
  /** Of the terminal; undefined where it is none. Changes when the window does. */
  columns(): number | undefined
  /** Lines of the terminal; undefined where it is none. */
  rows(): number | undefined
  readonly style: Style
  onResize(listener: () => void): void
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
  /** Standard input. */
  readonly stdin: NodeJS.ReadStream
  /** Calls back at each ^C or SIGTERM until removed; meanwhile they do not end the process. */
  onInterrupt(listener: () => void): Disposable
  /**
   * Whether a line that concerns other commands as well is to be told by this one. Undefined where each command has a
   * process of its own, and nobody knows what the others have told.
   */
  readonly isDue?: (line: string) => boolean
  /** Aborts when nobody waits for the command any more, where that does not end its process. */
  readonly gone?: AbortSignal
  /**
   * Runs a program in the place of this command, with its terminal, its signals and its streams. Gives the exit code,
   * unless the process has become that program. `held` is disposed of when the program has ended.
   */
  become(words: readonly string[], held?: Disposable): Promise<number>
  /** Ends the process at once. */
  leave(code: number): never
}

/** One line, or several joined by newlines. */
export async function printLines(output: Output, lines: readonly string[]): Promise<void> {
  if (lines.length > 0) await output.write(`${lines.join('\n')}\n`)
}

/** The same for lines in columns, which break between words where a terminal is narrower. */
export const printFolded = (output: Output, lines: readonly string[]): Promise<void> =>
  printLines(output, fold(lines, output.columns(), displayWidth))

/** The result of `--json`: one line. */
export function printJson(output: Output, value: unknown): Promise<void> {
  return output.write(`${JSON.stringify(value)}\n`)
}
