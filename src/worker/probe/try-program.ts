/** Runs a program to see whether it works: bounded in time and output, with a closed environment. */
import { execFile } from 'node:child_process'
import { sleep, systemClock } from '../../base/clock.ts'
import { hasCode, messageOf } from '../../base/errors.ts'
import { oneLine } from './machine-property.ts'
import { SEARCH_PATH } from '../../io/fs/tool-path.ts'

/** Default timeout of a probe, generous enough for a busy machine. */
const TRIAL_MS_MAX = 10_000
const OUTPUT_BYTES_MAX = 64 * 1024
const WHY_CHARS_MAX = 300
const BUSY_TRIES_MAX = 50
const BUSY_MS = 20

export interface ProgramTrialResult {
  /** The exit code; undefined if the program did not start, was killed by a signal, or timed out. */
  readonly code: number | undefined
  readonly stdout: string
  /** The program's stderr, or a description of how it ended, on one line. */
  readonly why: string
}

/** Runs a probe program with a timeout, and returns how it ended. Never rejects. */
export async function tryProgram(
  ...trial: Parameters<typeof tryOnce>
): Promise<ProgramTrialResult> {
  for (let tries = 1; ; tries += 1) {
    try {
      return await tryOnce(...trial)
    } catch (error) {
      const why = oneLine(`${trial[0]}: ${messageOf(error)}`, WHY_CHARS_MAX)
      if (tries === BUSY_TRIES_MAX || !hasCode(error, 'ETXTBSY'))
        return { code: undefined, stdout: '', why }
      // ETXTBSY: a concurrently forked process briefly holds the newly written program open.
      await sleep(systemClock(), BUSY_MS)
    }
  }
}

/** Runs the program once. Rejects if it cannot be started. */
function tryOnce(
  command: string,
  args: readonly string[],
  options: {
    readonly limitMs?: number
    readonly env?: Readonly<Record<string, string>>
    readonly cwd?: string
  } = {},
): Promise<ProgramTrialResult> {
  const { limitMs = TRIAL_MS_MAX, env = {}, cwd = '/' } = options
  return new Promise((resolve) => {
    const settings = {
      cwd,
      env: { PATH: SEARCH_PATH, LC_ALL: 'C', ...env },
      timeout: limitMs,
      killSignal: 'SIGKILL',
      maxBuffer: OUTPUT_BYTES_MAX,
      encoding: 'utf8',
    } as const
    const child = execFile(command, args, settings, (error, stdout, stderr) => {
      const said = oneLine(stderr, WHY_CHARS_MAX)
      if (error === null) resolve({ code: 0, stdout, why: said })
      else if (typeof error.code === 'number')
        resolve({ code: error.code, stdout, why: said || `it ended with ${error.code}` })
      else
        resolve({
          code: undefined,
          stdout,
          why: error.killed
            ? `it did not end within ${limitMs / 1000} s`
            : typeof error.signal === 'string'
              ? `it was ended by ${error.signal}`
              : oneLine(`${command}: ${error.message}`, WHY_CHARS_MAX),
        })
    })
    child.stdin?.end()
  })
}
