/** Runs a program that switches a machine: it has little time, and leaves no process behind. */
import type { Clock } from '../../base/clock.ts'
import { hasCode, MeshError } from '../../base/errors.ts'
import { spawnPiped } from '../../io/process/spawn-piped.ts'
import { signalTree } from '../../proc/signal-processes.ts'

/** Of what it prints; the rest is read and dropped. */
const OUTPUT_CHARS_MAX = 64 * 1024
/** Between SIGTERM and SIGKILL. */
const GRACE_MS = 1_000

export interface ProgramLine {
  readonly program: string
  readonly args: readonly string[]
  readonly env?: Readonly<Record<string, string>>
  /** Of its standard input. */
  readonly input?: string
  /** Told of all that it prints, as it comes. */
  readonly onOutput?: (text: string) => void
}

export interface ProgramEnd {
  /** 128 where a signal ended it. */
  readonly code: number
  readonly output: string
}

/** Rejects with the signal's reason once the program and all that it started are gone. Throws MESH0601 without the program. */
export function runProgram(
  { program, args, env = {}, input = '', onOutput }: ProgramLine,
  {
    clock,
    signal,
    path,
  }: { readonly clock: Clock; readonly signal: AbortSignal; readonly path: string },
): Promise<ProgramEnd> {
  return new Promise((resolve, reject) => {
    signal.throwIfAborted()
    const child = spawnPiped(program, args, {
      // Nothing of the node's own environment is for it.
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
