/** Runs a power control program, and kills its whole process tree when aborted. */
import type { Clock } from '../../base/clock.ts'
import { hasCode, MeshError } from '../../base/errors.ts'
import { spawnPiped } from '../../io/process/spawn-piped.ts'
import { signalTree } from '../../proc/signal-processes.ts'

/** Maximum length of captured output; the rest is discarded. */
const OUTPUT_CHARS_MAX = 64 * 1024
/** Delay between SIGTERM and SIGKILL. */
const GRACE_MS = 1_000

export interface ProgramInvocation {
  readonly program: string
  readonly args: readonly string[]
  readonly env?: Readonly<Record<string, string>>
  readonly input?: string
  readonly onOutput?: (text: string) => void
}

export interface ProgramExit {
  /** The exit code, or 128 if the program was killed by a signal. */
  readonly code: number
  readonly output: string
}

/** Runs a program. On abort, kills its process tree and then rejects. Throws MESH0601 if the program is missing. */
export function runProgram(
  { program, args, env = {}, input = '', onOutput }: ProgramInvocation,
  {
    clock,
    signal,
    path,
  }: { readonly clock: Clock; readonly signal: AbortSignal; readonly path: string },
): Promise<ProgramExit> {
  return new Promise((resolve, reject) => {
    signal.throwIfAborted()
    const child = spawnPiped(program, args, {
      // Do not pass on the node's own environment.
      env: { PATH: path, LC_ALL: 'C', ...env },
      detached: true,
    })
    let output = ''
    const read = (text: string): void => {
      output = (output + text).slice(0, OUTPUT_CHARS_MAX)
      onOutput?.(text)
    }
    child.stdout.setEncoding('utf8').on('data', read)
    child.stderr.setEncoding('utf8').on('data', read)
    child.stdin.end(input)
    const stop = (): void => {
      const { pid } = child
      if (pid === undefined) return
      signalTree(pid, 'SIGTERM', { isRootIncluded: true })
      clock.setTimer(GRACE_MS, () => signalTree(pid, 'SIGKILL', { isRootIncluded: true }))
    }
    signal.addEventListener('abort', stop, { once: true })
    child.once('error', (error) => {
      signal.removeEventListener('abort', stop)
      reject(
        hasCode(error, 'ENOENT')
          ? new MeshError(
              'MESH0601',
              `the node that switches the machine has no program ${program}`,
              { cause: error },
            )
          : hasCode(error, 'EACCES')
            ? new MeshError('MESH0601', `${program} is no program: chmod +x it`, { cause: error })
            : error,
      )
    })
    child.once('close', (code) => {
      signal.removeEventListener('abort', stop)
      if (signal.aborted) reject(signal.reason)
      else resolve({ code: code ?? 128, output: output.trim() })
    })
  })
}
